---
# Gives every host of the group `node` its certificate, and renews those that end within 30 days: run
# it before the first site.yml, and then now and then. The authority is made in the folder `certs`
# where Ansible is run, by the program `alluvium` of that machine; keep that folder to yourself.
- name: Give every node its certificate
  hosts: node
  become: true
  gather_facts: false
  tasks:
    - name: Look for the program
      ansible.builtin.stat:
        path: /usr/bin/alluvium
        get_checksum: false
      register: tls_program

    # Its package makes the user that reads certificates. Nothing is started.
    - name: Install the program
      ansible.builtin.include_role:
        name: node
        tasks_from: install.yml
      when: not tls_program.stat.exists

    - name: Make certificates and copy them
      ansible.builtin.include_role:
        name: node
        tasks_from: certificates.yml
