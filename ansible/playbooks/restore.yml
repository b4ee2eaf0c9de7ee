---
# Makes a new cluster out of a backup, of any size, on hosts where no node has been:
# -e restore_from=PLACE, as the first host of the group sees it; -e restore_backup=NAME takes another
# than the newest. Users log in as they did in the former cluster, which must not run on beside it.
- name: Know that a new cluster may begin here
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: A backup is named
      ansible.builtin.assert:
        that: restore_from | default('') | length > 0
        fail_msg: "Name the place of the backup: -e restore_from=FOLDER, or s3://BUCKET/PREFIX"
        quiet: true
      run_once: true # noqa: run-once[task]

    - name: Look for former nodes
      ansible.builtin.include_role:
        name: node
        tasks_from: vacant.yml

- name: Restore the first node
  hosts: node[0]
  become: true
  gather_facts: false
  tasks:
    - name: Install the program
      ansible.builtin.include_role:
        name: node
        tasks_from: install.yml

    - name: Take the backup in
      ansible.builtin.include_role:
        name: node
        tasks_from: restore.yml

- name: Start it, and let the others join
  ansible.builtin.import_playbook: site.yml
