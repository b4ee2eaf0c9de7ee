---
- name: Look for a node's data
  ansible.builtin.stat:
    path: "{{ node_data_dir }}/identity"
    get_checksum: false
  register: node_former

- name: No node has been here
  ansible.builtin.assert:
    that: not node_former.stat.exists
    fail_msg: >-
      {{ inventory_hostname }} holds the data of a node in {{ node_data_dir }}, and a restore makes a
      new cluster. To go on with that node run site.yml. If its events may go: uninstall.yml
      -e uninstall=yes -e uninstall_events=yes
    quiet: true
