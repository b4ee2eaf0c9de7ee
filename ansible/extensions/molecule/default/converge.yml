---
- name: Make a cluster
  ansible.builtin.import_playbook: ../../../playbooks/site.yml
