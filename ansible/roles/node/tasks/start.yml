---
# Without waiting: the first nodes of a cluster wait for each other.
- name: Start the node
  ansible.builtin.systemd_service:
    name: alluvium
    enabled: true
    state: started
    daemon_reload: "{{ node_installed is changed }}"
    no_block: true

- name: Wait until the node is ready
  ansible.builtin.uri:
    url: "{{ 'https' if node_certs_dir else 'http' }}://127.0.0.1:{{ node_http_port }}/readyz"
    ca_path: "{{ node_certs_dir ~ '/ca.crt' if node_certs_dir else omit }}"
  register: node_readiness
  until: node_readiness.status == 200
  retries: "{{ node_ready_seconds }}"
  delay: 1

- name: Ask when the node was started
  ansible.builtin.command:
    argv:
      - systemctl
      - show
      - --timestamp=unix
      - --property=ExecMainStartTimestamp
      - --value
      - alluvium
  register: node_started
  changed_when: false

- name: Look at what the node runs with
  ansible.builtin.stat:
    path: "{{ item }}"
    get_checksum: false
  loop:
    - /usr/bin/alluvium
    - /lib/systemd/system/alluvium.service
    - /etc/alluvium/alluvium.toml
  loop_control:
    label: "{{ item | basename }}"
  register: node_files

# Newer than the process, by the time that no tool sets back: what runs is not what is installed.
- name: Know whether the node must be restarted
  ansible.builtin.set_fact:
    node_restart_needed: >-
      {{ node_files.results | map(attribute='stat.ctime') | max | int
         > node_started.stdout | trim | regex_replace('^@', '') | int }}
