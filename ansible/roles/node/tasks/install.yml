---
- name: Copy the package
  ansible.builtin.copy:
    # A relative path is resolved against the current directory, not the playbook's.
    src: "{{ node_package if node_package is abs else lookup('env', 'PWD') ~ '/' ~ node_package }}"
    dest: /var/cache/alluvium.deb
    owner: root
    group: root
    mode: "0644"
  register: node_copied
  when: node_package | length > 0

- name: Look for the binary
  ansible.builtin.stat:
    path: /usr/bin/alluvium
    get_checksum: false
  register: node_program

# A run that was interrupted between copying and installing leaves a package that is newer than the
# binary.
- name: Look for a package that was not installed
  ansible.builtin.stat:
    path: /var/cache/alluvium.deb
    get_checksum: false
  register: node_waiting

- name: Check that Alluvium is installed or a package is given
  ansible.builtin.assert:
    that: node_program.stat.exists or node_package | length > 0
    fail_msg: >-
      Alluvium is not installed on {{ inventory_hostname }}. Build the package with
      deploy/debian/build.sh and pass -e node_package=PATH
    quiet: true

# An inventory that still names the package from before an upgrade must not undo the upgrade.
- name: Compare the package with the installed one
  ansible.builtin.shell: |
    installed=$(dpkg-query --show --showformat '${Version}' alluvium) || exit 0
    offered=$(dpkg-deb --field /var/cache/alluvium.deb Version)
    if dpkg --compare-versions "$offered" lt "$installed"; then
      echo "version $offered, but $installed is installed"
    fi
  register: node_older
  changed_when: false
  when: node_package | length > 0 and not node_allow_downgrade

- name: Check that the package is not older than the installed one
  ansible.builtin.assert:
    that: node_older.stdout | default('') | length == 0
    fail_msg: >-
      {{ node_package }} has {{ node_older.stdout | default('') }}. An older release may refuse the
      data directory. Set node_package to the installed package, or go back with upgrade.yml.
    quiet: true

# Install whenever the file changed, because two builds may have the same version. Use dpkg instead
# of apt so that hosts need no network; dpkg reports any missing dependency. Retry, because dpkg
# fails while the host installs its own updates, as it may on first boot.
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
