---
# One node may be stopped when every node answers, none of them lacks much of a log, nothing is on
# its way to another node, and every partition has as many replicas as a loss asks for. Where there
# can be but one, in a cluster of less than three or because the stream says so, nobody waits for
# more. Each node is asked, because each knows of its own partitions.
- name: Every node is ready
  ansible.builtin.uri:
    url: "{{ 'https' if node_certs_dir else 'http' }}://127.0.0.1:{{ hostvars[item].node_http_port | default(7402) }}/readyz"
    ca_path: "{{ node_certs_dir ~ '/ca.crt' if node_certs_dir else omit }}"
  delegate_to: "{{ item }}"
  loop: "{{ node_gate_hosts | default(groups[node_group]) }}"
  register: node_gate_ready
  until: node_gate_ready.status == 200
  retries: "{{ node_ready_seconds }}"
  delay: 1

- name: Every node finds the cluster whole
  ansible.builtin.command:
    argv:
      - alluvium
      - sql
      - --addr=127.0.0.1:{{ hostvars[item].node_client_port | default(7400) }}
      - --format=json
      - --execute={{ node_gate_question }}
  environment: "{{ node_client_environment }}"
  delegate_to: "{{ item }}"
  loop: "{{ node_gate_hosts | default(groups[node_group]) }}"
  vars:
    node_gate_question: >-
      SELECT
      (SELECT count(*) FROM system.nodes WHERE NOT alive OR state <> 'active') AS away,
      (SELECT count(*) FROM system.moves) AS moving,
      (SELECT count(*) FROM system.partitions
      WHERE owner = 0 OR state NOT IN ('serving', 'on other nodes')
      OR coalesce(lag, 0) > {{ node_lag_max }}) AS behind,
      (SELECT count(*) FROM system.nodes) AS nodes,
      (SELECT count(*) FROM system.partitions WHERE replicas NOT LIKE '%,%,%'
      AND stream IN (SELECT name FROM system.streams WHERE replicas > 1)) AS few
    node_gate_answer: "{{ node_gate_sql.stdout | from_json | first }}"
  register: node_gate_sql
  changed_when: false
  until: >-
    node_gate_sql.rc == 0
    and node_gate_answer.away == 0 and node_gate_answer.moving == 0 and node_gate_answer.behind == 0
    and (node_gate_answer.few == 0 or node_gate_answer.nodes < 3)
  retries: "{{ node_ready_seconds }}"
  delay: 1
