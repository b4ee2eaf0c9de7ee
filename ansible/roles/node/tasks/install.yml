---
- name: Copy the package
  ansible.builtin.copy:
    # As typed where Ansible is run, not as seen from the playbook.
    src: "{{ node_package if node_package is abs else lookup('env', 'PWD') ~ '/' ~ node_package }}"
    dest: /var/cache/alluvium.deb
    owner: root
    group: root
    mode: "0644"
  register: node_copied
  when: node_package | length > 0

- name: Look for the program
  ansible.builtin.stat:
    path: /usr/bin/alluvium
    get_checksum: false
  register: node_program

# A run that ended between copying and installing leaves a package newer than the program.
- name: Look for a package that was not installed
  ansible.builtin.stat:
    path: /var/cache/alluvium.deb
    get_checksum: false
  register: node_waiting

- name: The program is there, or a package to install it
  ansible.builtin.assert:
    that: node_program.stat.exists or node_package | length > 0
    fail_msg: >-
      Alluvium is not installed on {{ inventory_hostname }}. Build the package with
      deploy/debian/build.sh, and name it: -e node_package=PATH
    quiet: true

# The file decides, not its version: two builds of one version are two programs. dpkg is asked, not
# apt, so that a machine without a network can be installed; the package names what it depends on.
# It fails while the machine installs its own updates, as at its first boot, and so is asked again.
- name: Install the package
  ansible.builtin.command:
    argv: [dpkg, --install, --force-confold, /var/cache/alluvium.deb]
  register: node_installed
  changed_when: true
  until: node_installed.rc == 0
  retries: 30
  delay: 5
  when: >-
    node_package | length > 0
    and (node_copied is changed or not node_program.stat.exists
    or node_waiting.stat.ctime > node_program.stat.ctime)
