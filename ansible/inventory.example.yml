---
# The playbooks expect the group `node`. The inventories that Terraform outputs use it too.
node:
  hosts:
    node1: { ansible_host: 10.0.0.11, node_zone: rack-a }
    node2: { ansible_host: 10.0.0.12, node_zone: rack-b }
    node3: { ansible_host: 10.0.0.13, node_zone: rack-c }
  vars:
    ansible_user: admin
    node_package: alluvium_0.2.0_amd64.deb
    # Declares the network trusted. To use TLS instead, set:
    # node_certs_dir: /etc/alluvium/certs
    # node_admin_password_file: /etc/alluvium/admin.password
    node_insecure: true
