---
# Makes a cluster of the hosts of an inventory, sees that a second run changes nothing, and asks the
# cluster. The hosts are there already, whatever they are: deploy/test/ansible.sh boots some.
#
#   ALLUVIUM_INVENTORY=inventory.yml molecule test --destroy never
driver:
  name: default
  options:
    managed: false
platforms:
  - name: unmanaged
provisioner:
  name: ansible
  inventory:
    links:
      hosts: ${ALLUVIUM_INVENTORY:-../../../inventory.example.yml}
  env:
    ANSIBLE_ROLES_PATH: ../../../roles
scenario:
  test_sequence: [syntax, converge, idempotence, verify]
verifier:
  name: ansible
