---
# Adds the hosts at the end of the group `node` that no member of the cluster is yet. Hosts that are
# members are only asked; their configuration stays.
- name: Know who belongs to the cluster
  hosts: node
  become: true
  tasks:
    - name: Look for a node
      ansible.builtin.uri:
        url: "{{ 'https' if node_certs_dir | default('') else 'http' }}://127.0.0.1:{{ node_http_port | default(7402) }}/readyz"
        ca_path: "{{ node_certs_dir ~ '/ca.crt' if node_certs_dir | default('') else omit }}"
      register: scale_out_ready
      failed_when: false

    - name: Sort the hosts into members and new ones
      ansible.builtin.group_by:
        key: "{{ 'node_members' if scale_out_ready.status | default(0) == 200 else 'node_newcomers' }}"
      changed_when: false

- name: The cluster is whole before it grows
  hosts: node_members
  become: true
  gather_facts: false
  tasks:
    - name: Wait until the cluster is whole
      ansible.builtin.include_role:
        name: node
        tasks_from: gate.yml
      vars:
        node_gate_hosts: "{{ groups['node_members'] }}"
      run_once: true # noqa: run-once[task]

- name: Add one node after the other
  hosts: node_newcomers
  become: true
  serial: 1
  max_fail_percentage: 0
  tasks:
    - name: Install, configure and start
      ansible.builtin.include_role:
        name: node
        public: true

    - name: Wait until it has its share
      ansible.builtin.include_role:
        name: node
        tasks_from: gate.yml
