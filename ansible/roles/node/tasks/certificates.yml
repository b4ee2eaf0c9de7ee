---
# The authority stays on the machine that runs Ansible: no node has its key. Nodes take up new files
# by themselves.
- name: Hosts have a place for certificates
  ansible.builtin.assert:
    that: node_certs_dir | length > 0
    fail_msg: >-
      Say in the inventory where certificates belong on the hosts: node_certs_dir: /etc/alluvium/certs
    quiet: true

- name: Look for the program here
  ansible.builtin.command:
    argv: ["{{ node_certs_program }}", version]
  register: node_certs_version
  changed_when: false
  failed_when: false
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]

- name: The program that makes certificates is here
  ansible.builtin.assert:
    that: node_certs_version.rc | default(1) == 0
    fail_msg: >-
      {{ node_certs_program }} does not run on the machine that runs Ansible, where certificates are
      made. Install the package here too, or name the program: -e node_certs_program=PATH
    quiet: true

- name: Make the authority
  ansible.builtin.command:
    argv: ["{{ node_certs_program }}", cert, ca, "--certs-dir={{ node_certs_folder }}"]
    creates: "{{ node_certs_folder }}/ca.crt"
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]

- name: Ask when the node's certificate ends
  ansible.builtin.command:
    argv:
      - "{{ node_certs_program }}"
      - cert
      - show
      - --certs-dir={{ node_certs_folder }}/{{ node_name }}
      - --format=json
  register: node_certs_shown
  changed_when: false
  # There is none yet.
  failed_when: false
  delegate_to: localhost
  become: false

- name: Make the node's certificate, or renew it
  ansible.builtin.command:
    argv:
      - "{{ node_certs_program }}"
      - cert
      - node
      - "{{ node_name }}"
      - --certs-dir={{ node_certs_folder }}
      - --out={{ node_certs_folder }}/{{ node_name }}
      - --host={{ node_address }}
      - --force
  vars:
    node_certs_known: "{{ (node_certs_shown.stdout | default('{}', true) | from_json).certificates | default([]) }}"
    node_certs_own: "{{ node_certs_known | selectattr('file', 'equalto', 'node.crt') | map(attribute='days_left') }}"
  changed_when: true
  delegate_to: localhost
  become: false
  when: node_certs_own | first | default(-1) | int < node_certs_renew_days | int

- name: Make the folder for certificates
  ansible.builtin.file:
    path: "{{ node_certs_dir }}"
    state: directory
    owner: root
    group: alluvium
    mode: "0750"

- name: Copy what the node shows and whom it trusts
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: "{{ node_certs_dir }}/{{ item | basename }}"
    owner: root
    group: alluvium
    mode: "0640"
  # A key is nothing to be shown.
  diff: false
  loop: >-
    {{ ['ca.crt', 'node.crt', 'node.key'] | map('regex_replace', '^', node_certs_folder ~ '/' ~ node_name ~ '/')
       + lookup('ansible.builtin.fileglob', node_certs_folder ~ '/crl.pem', wantlist=true) }}
  loop_control:
    label: "{{ item | basename }}"

# Of the first user, who is made when there is none yet. Another one that lies there stays.
- name: Give every node the password of the first user
  ansible.builtin.copy:
    content: "{{ lookup('ansible.builtin.password', node_certs_folder ~ '/admin.password', length=32) }}"
    dest: "{{ node_admin_password_file }}"
    owner: root
    group: alluvium
    mode: "0640"
    force: false
  no_log: true
  when: node_admin_password_file | length > 0
