---
# The first node of a new cluster; the others join it when they are started.
- name: Make its data directory from the backup
  ansible.builtin.command:
    argv: >-
      {{ ['alluvium', 'backup', 'restore', '--data-dir=' ~ node_data_dir]
         + (['--backup=' ~ restore_backup] if restore_backup | default('') else [])
         + [restore_from] }}
    creates: "{{ node_data_dir }}/identity"
  environment: "{{ backup_environment | default({}) }}"

- name: Give it to the node
  ansible.builtin.file:
    path: "{{ node_data_dir }}"
    state: directory
    recurse: true
    owner: alluvium
    group: alluvium
