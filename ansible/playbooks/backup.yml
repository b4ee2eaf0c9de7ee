---
# Backs the cluster up by way of one node: -e backup_to=PLACE, a folder of that machine (of a share,
# so that it outlives it), s3://BUCKET/PREFIX or az://CONTAINER/PREFIX. With --limit, of another node
# than the first. -e backup_verify=true reads everything there again. Variables that an object store
# asks for go into `backup_environment`.
- name: Back the cluster up
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: A place is named
      ansible.builtin.assert:
        that: backup_to | default('') | length > 0
        fail_msg: "Name the place of the backup: -e backup_to=FOLDER, or s3://BUCKET/PREFIX"
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Ask one node for everything
      ansible.builtin.include_role:
        name: node
        tasks_from: backup.yml
      run_once: true # noqa: run-once[task]
