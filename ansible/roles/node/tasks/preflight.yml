---
- name: The system is one with systemd and Debian packages
  ansible.builtin.assert:
    that:
      - ansible_facts['os_family'] == 'Debian'
      - ansible_facts['service_mgr'] == 'systemd'
    fail_msg: >-
      {{ inventory_hostname }} runs {{ ansible_facts['distribution'] }} with
      {{ ansible_facts['service_mgr'] }}. Use Debian 12 or newer, Ubuntu 24.04 or newer, or the
      container image.
    quiet: true

- name: The network is said to be trusted
  ansible.builtin.assert:
    that: node_insecure | bool or node_certs_dir | length > 0 or node_listen in ['127.0.0.1', '::1']
    fail_msg: >-
      There are no certificates: node_certs_dir says where they are. If only trusted machines reach the ports
      {{ node_client_port }}, {{ node_peer_port }} and {{ node_http_port }}, say so in the
      inventory: node_insecure: true
    quiet: true

- name: Every node has a name of its own
  ansible.builtin.assert:
    that: >-
      groups[node_group] | map('extract', hostvars)
      | selectattr('node_name', 'defined') | map(attribute='node_name')
      | select('equalto', node_name) | list | length <= 1
    fail_msg: >-
      Another host of the group {{ node_group }} is called {{ node_name }} too: give each its own
      node_name, or leave the variable out.
    quiet: true

- name: The machine has memory enough
  ansible.builtin.assert:
    that: ansible_facts['memtotal_mb'] >= node_memory_min_mb | int
    fail_msg: >-
      {{ inventory_hostname }} has {{ ansible_facts['memtotal_mb'] }} MB of memory, less than
      {{ node_memory_min_mb }}: take a larger machine, or lower node_memory_min_mb to try it.
    quiet: true

# Of the folder above where the data directory is not there yet.
- name: Ask how much room there is
  ansible.builtin.command:
    argv: [df, --output=avail, --block-size=1M, "{{ node_data_dir }}", /var/lib]
  register: node_room
  changed_when: false
  failed_when: node_room.stdout_lines | length < 2

- name: There is room for the data directory
  ansible.builtin.assert:
    that: node_room.stdout_lines[1] | int >= node_disk_free_min_mb | int
    fail_msg: >-
      {{ node_data_dir }} has {{ node_room.stdout_lines[1] | trim }} MB free, less than
      {{ node_disk_free_min_mb }}: mount a volume on /var/lib/alluvium, or make room.
    quiet: true

# Before and after the question, because nobody knows how long it takes.
- name: Note the time
  ansible.builtin.set_fact:
    node_clock_before: "{{ now(utc=true).timestamp() | int }}"

- name: Ask what time it is
  ansible.builtin.command:
    argv: [date, --utc, +%s]
  register: node_clock
  changed_when: false

- name: The clock is right
  ansible.builtin.assert:
    that:
      - node_clock_before | int - node_clock_skew_max | int <= node_clock.stdout | int
      - node_clock.stdout | int <= now(utc=true).timestamp() | int + node_clock_skew_max | int
    fail_msg: >-
      The clock of {{ inventory_hostname }} differs from this machine's by more than
      {{ node_clock_skew_max }} s: apt-get install chrony, on both.
    quiet: true

- name: Ask what runs already
  ansible.builtin.systemd_service:
    name: alluvium
  register: node_unit_before

- name: The ports are free
  ansible.builtin.wait_for:
    host: 127.0.0.1
    port: "{{ item }}"
    state: stopped
    timeout: 1
    msg: >-
      Port {{ item }} is taken by another program: ss -ltnp 'sport = {{ item }}' names it. End it,
      or give the node other ports.
  loop: "{{ [node_client_port, node_peer_port, node_http_port, node_pg_port] }}"
  when: node_unit_before.status.ActiveState | default('inactive') in ['inactive', 'failed']
