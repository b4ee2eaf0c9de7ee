---
# Installs a new package on one node at a time: ansible-playbook upgrade.yml -e node_package=PATH.
# Each node runs its old binary until it is restarted.
- name: Check the arguments
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: Check that a package is given
      ansible.builtin.assert:
        that: node_package | default('') | length > 0
        fail_msg: "Specify the package to install: -e node_package=PATH"
        quiet: true

- name: Upgrade the nodes one at a time
  hosts: node
  become: true
  serial: 1
  max_fail_percentage: 0
  tasks:
    - name: Install Alluvium
      ansible.builtin.include_role:
        name: node
        public: true
      vars:
        node_allow_downgrade: true

    - name: Restart the node when it is safe
      ansible.builtin.include_role:
        name: node
        tasks_from: restart.yml
      when: node_restart_needed | bool
