---
# meta/argument_specs.yml describes every variable. Ansible validates them before the first task.
node_package: ""
node_allow_downgrade: false
node_group: node
node_name: "{{ inventory_hostname }}"
node_address: "{{ ansible_host | default(inventory_hostname) }}"
node_seed_count: 3
node_seeds: []
node_zone: ""
node_locality: "{{ 'zone=' ~ node_zone if node_zone else '' }}"
node_insecure: false
node_certs_dir: ""
node_admin_password_file: ""
node_certs_folder: "{{ lookup('env', 'PWD') }}/certs"
node_certs_hosts: []
node_certs_program: alluvium
node_certs_renew_days: 30
node_client_environment: >-
  {{ ({'ALLUVIUM_CERTS_DIR': node_certs_dir} if node_certs_dir else {})
     | combine({'ALLUVIUM_USER': 'admin', 'ALLUVIUM_PASSWORD_FILE': node_admin_password_file}
               if node_admin_password_file else {}) }}
node_data_dir: /var/lib/alluvium
node_listen: 0.0.0.0
node_client_port: 7400
node_peer_port: 7401
node_http_port: 7402
node_pg_port: 7432
node_metrics_port: 0
node_kafka_port: 0
node_kafka_advertise: ""
node_tier_url: ""
node_connect_allow: []
node_secret_key: ""
node_environment: {}
node_backup_url: ""
node_backup_schedule: "*-*-* 02:00:00 UTC"
node_backup_host: "{{ groups[node_group] | first }}"
node_backup_environment: {}
node_memory: ""
node_log: info
node_extra_config: {}
node_disk_free_min_mb: 2048
node_memory_min_mb: 512
node_clock_skew_max: 2
node_drain_command: []
node_activate_command: []
node_ready_seconds: 300
node_lag_max: 256
