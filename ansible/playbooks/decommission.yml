---
# Lets one node give everything away and leave the cluster for good: -e leaving=HOST, its name in
# the inventory. Take it out of the inventory afterwards. Its data directory stays.
- name: Take one node out of the cluster
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: A host of the group is named
      ansible.builtin.assert:
        that: leaving is defined and leaving in groups['node']
        fail_msg: "Name the host that shall leave: -e leaving=HOST, one of {{ groups['node'] | join(', ') }}"
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Three nodes remain
      ansible.builtin.assert:
        that: groups['node'] | length > 3 or decommission_to_fewer | default(false) | bool
        fail_msg: >-
          Fewer than three nodes would remain, and they bear no loss. Add a node first
          (scale_out.yml), or say -e decommission_to_fewer=true
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Let the node leave
      ansible.builtin.include_role:
        name: node
        tasks_from: leave.yml
      run_once: true # noqa: run-once[task]

    - name: Wait until the cluster is whole without it
      ansible.builtin.include_role:
        name: node
        tasks_from: gate.yml
      vars:
        node_gate_hosts: "{{ groups['node'] | difference([leaving]) }}"
      run_once: true # noqa: run-once[task]

    - name: Stop the node that has left
      ansible.builtin.systemd_service:
        name: alluvium
        enabled: false
        state: stopped
      when: inventory_hostname == leaving
