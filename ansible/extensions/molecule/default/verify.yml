---
- name: Ask every node
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: Every node finds the cluster whole
      ansible.builtin.include_role:
        name: node
        tasks_from: gate.yml
        public: true
      run_once: true # noqa: run-once[task]

    - name: Ask who belongs to the cluster
      ansible.builtin.command:
        argv: [alluvium, node, list, --format=json]
      environment: "{{ node_client_environment }}"
      register: verify_nodes
      changed_when: false

    - name: All of them do, and are there
      ansible.builtin.assert:
        that:
          - verify_names | sort == groups['node'] | sort
          - verify_listed | rejectattr('alive') | length == 0
        quiet: true
      vars:
        verify_listed: "{{ (verify_nodes.stdout | from_json).nodes }}"
        verify_names: "{{ verify_listed | map(attribute='name') }}"

    - name: The running unit is hardened
      ansible.builtin.command:
        argv: [systemd-analyze, security, --threshold=15, alluvium]
      changed_when: false
