---
- name: Wait until a node may be stopped
  ansible.builtin.include_tasks: gate.yml

# It knows of what it owns how far the others are. What has one replica, or needs the only node of a
# zone, suffers whenever that is, and one that is not ready is missed by nobody.
- name: Ask the node itself what would suffer without it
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

# A node that is told to stop hands what it owns to the others first.
- name: Stop the node and start it again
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

- name: Wait until the cluster is whole again
  ansible.builtin.include_tasks: gate.yml
