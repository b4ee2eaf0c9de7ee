---
- name: Wait until it is safe to stop a node
  ansible.builtin.include_tasks: gate.yml

# A node knows how far the followers of its own partitions lag. Two risks are ignored because
# waiting cannot remove them: a partition with one replica, and one that needs the only node of a
# zone. A node that is not ready can be stopped at once.
- name: Wait until the node reports no restart risk
  ansible.builtin.uri:
    url: "{{ 'https' if node_certs_dir else 'http' }}://127.0.0.1:{{ node_http_port }}/restart-risk"
    ca_path: "{{ node_certs_dir ~ '/ca.crt' if node_certs_dir else omit }}"
    status_code: [200, 409, 503]
  register: node_risk
  until: >-
    groups[node_group] | length < 3
    or node_risk.json.risks | default([]) | selectattr('reason', 'in', ['behind', 'no_quorum']) | length == 0
  retries: "{{ node_ready_seconds }}"
  delay: 1

- name: Move the clients to other nodes
  ansible.builtin.command:
    argv: "{{ node_drain_command + [node_address] }}"
  changed_when: true
  delegate_to: localhost
  become: false
  when: node_drain_command | length > 0

# A node transfers leadership of its partitions before it exits.
- name: Restart the node
  ansible.builtin.systemd_service:
    name: alluvium
    state: restarted
    daemon_reload: true

- name: Wait until the node is ready
  ansible.builtin.uri:
    url: "{{ 'https' if node_certs_dir else 'http' }}://127.0.0.1:{{ node_http_port }}/readyz"
    ca_path: "{{ node_certs_dir ~ '/ca.crt' if node_certs_dir else omit }}"
  register: node_readiness
  until: node_readiness.status == 200
  retries: "{{ node_ready_seconds }}"
  delay: 1

- name: Let the clients come back
  ansible.builtin.command:
    argv: "{{ node_activate_command + [node_address] }}"
  changed_when: true
  delegate_to: localhost
  become: false
  when: node_activate_command | length > 0

- name: Wait until the cluster is healthy again
  ansible.builtin.include_tasks: gate.yml
