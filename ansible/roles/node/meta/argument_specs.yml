---
argument_specs:
  main:
    short_description: Install, configure and start one Alluvium node
    description:
      - Checks the machine, installs the Debian package, writes the configuration and starts the
        node. A node that runs already is never restarted here; C(node_restart_needed) says
        whether it should be.
    options: &options
      node_package:
        type: str
        default: ""
        description: >-
          Debian package on the machine that runs Ansible, from the folder where it is run. Empty when the package is installed
          already, or comes with the machine's image.
      node_group:
        type: str
        default: node
        description: Inventory group whose hosts are the nodes of the cluster.
      node_name:
        type: str
        description: What people call the node; the inventory's name of the host if unset.
      node_address:
        type: str
        description: Host by which clients and the other nodes reach it.
      node_seed_count:
        type: int
        default: 3
        description: >-
          How many hosts of the group, from its beginning, are seeds. More hosts at the group's end
          then leave the configuration of the others as it is.
      node_seeds:
        type: list
        elements: str
        default: []
        description: >-
          Hosts to join, or to form a cluster with; the same list on all of them. The first hosts of
          the group if empty.
      node_zone:
        type: str
        default: ""
        description: Failure domain of the host, such as a rack or a zone.
      node_locality:
        type: str
        description: Where the node stands, widest place first, such as C(region=eu,zone=a).
      node_insecure:
        type: bool
        default: false
        description: >-
          Says that the network between the machines is trusted. Without it and without
          certificates the role refuses to go on.
      node_certs_dir:
        type: str
        default: ""
        description: >-
          Directory on the host with C(ca.crt), C(node.crt) and C(node.key) as C(alluvium cert)
          writes them, readable by the node. Encrypts every port.
      node_admin_password_file:
        type: str
        default: ""
        description: >-
          File on each host with the password of the first user, C(admin), readable by the node.
          Needed with certificates, until there is a user. The playbook C(tls) makes one where there
          is none.
      node_certs_folder:
        type: str
        description: >-
          Folder on the machine that runs Ansible with the authority and what it signed, made by the
          playbook C(tls); C(certs) where Ansible is run if unset. Whoever has it is any node.
      node_certs_program:
        type: str
        default: alluvium
        description: Program on that machine that makes certificates.
      node_certs_renew_days:
        type: int
        default: 30
        description: Days before its end at which a certificate is renewed.
      node_client_environment:
        type: dict
        description: >-
          Variables by which C(alluvium) asks the nodes how they are, on their own machines. If
          unset, it trusts the authority in O(node_certs_dir) and asks as C(admin) with
          O(node_admin_password_file), or without that as the one user whose certificate lies in
          O(node_certs_dir). Whoever it is needs the right to operate.
      node_data_dir:
        type: str
        default: /var/lib/alluvium
        description: >-
          Where the node keeps events; C(/var/lib/alluvium) or below, for the unit lets it write
          nowhere else. A node that is given another one begins anew.
      node_listen:
        type: str
        default: 0.0.0.0
        description: Address that the node listens on.
      node_client_port:
        type: int
        default: 7400
        description: Port for clients.
      node_peer_port:
        type: int
        default: 7401
        description: Port for the other nodes.
      node_http_port:
        type: int
        default: 7402
        description: Port for health and metrics.
      node_pg_port:
        type: int
        default: 7432
        description: Port for PostgreSQL clients.
      node_memory:
        type: str
        default: ""
        description: Such as C(4GB); a quarter of the machine's memory if unset.
      node_log:
        type: str
        default: info
        description: What is logged.
      node_extra_config:
        type: dict
        default: {}
        description: More keys of the configuration file; they outdo those of the other variables.
      node_disk_free_min_mb:
        type: int
        default: 2048
        description: Room there must be for the data directory.
      node_memory_min_mb:
        type: int
        default: 512
        description: Memory the machine must have.
      node_clock_skew_max:
        type: int
        default: 2
        description: Seconds that the clock may differ from that of the machine that runs Ansible.
      node_ready_seconds:
        type: int
        default: 300
        description: How long to wait for a node to be ready, or for the cluster to be whole.
      node_lag_max:
        type: int
        default: 256
        description: >-
          Log entries that the slowest replica of a partition may lack when another node is about
          to be stopped. Under load it is never 0 for long.
  gate:
    short_description: Wait until one node may be stopped without harm
    options: *options
  restart:
    short_description: Restart this node behind a gate, and wait until the cluster is whole
    options: *options
