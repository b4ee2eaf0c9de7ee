---
argument_specs:
  main:
    short_description: Install, configure and start one Alluvium node
    description:
      - Checks the machine, installs the Debian package, writes the configuration and starts the
        node. The role never restarts a running node; it sets C(node_restart_needed) if a restart
        is due.
    options: &options
      node_package:
        type: str
        default: ""
        description: >-
          Path of the Debian package on the control machine, absolute or relative to the current
          directory. Leave it empty if the package is already installed or is part of the image.
      node_allow_downgrade:
        type: bool
        default: false
        description: >-
          Installs `node_package` even if it is older than the installed package. `upgrade.yml`
          always does.
      node_group:
        type: str
        default: node
        description: Inventory group whose hosts are the nodes of the cluster.
      node_name:
        type: str
        description: Name of the node. Defaults to the inventory host name.
      node_address:
        type: str
        description: Host name or address at which clients and other nodes reach the node.
      node_seed_count:
        type: int
        default: 3
        description: >-
          Number of hosts, counted from the start of the group, that are seeds. Appending further
          hosts to the group does not change the configuration of the others.
      node_seeds:
        type: list
        elements: str
        default: []
        description: >-
          Hosts to join or to form a cluster with. Use the same list on all nodes. Defaults to the
          first hosts of the group.
      node_zone:
        type: str
        default: ""
        description: Failure domain of the host, such as a rack or a zone.
      node_locality:
        type: str
        description: Locality of the node, widest tier first, such as C(region=eu,zone=a).
      node_insecure:
        type: bool
        default: false
        description: >-
          Declares the network trusted, so that nodes may run without TLS. If false, the role
          requires certificates unless the node listens only on loopback.
      node_certs_dir:
        type: str
        default: ""
        description: >-
          Directory on the host with C(ca.crt), C(node.crt) and C(node.key) as C(alluvium cert)
          writes them, readable by the node. Enables TLS on every port.
      node_admin_password_file:
        type: str
        default: ""
        description: >-
          File on each host with the password of the first user, C(admin), readable by the node.
          Required with certificates until a user exists. The playbook C(tls) creates the file if it
          is missing.
      node_certs_folder:
        type: str
        description: >-
          Directory on the control machine in which the playbook C(tls) keeps the CA and the issued
          certificates. Defaults to C(certs) in the current directory. Anyone who can read it can
          impersonate any node.
      node_certs_hosts:
        type: list
        elements: str
        default: []
        description: >-
          Further names or addresses for new and renewed certificates, such as that of a load
          balancer.
      node_certs_program:
        type: str
        default: alluvium
        description: Binary on the control machine that creates the certificates.
      node_certs_renew_days:
        type: int
        default: 30
        description: Renew a certificate when it expires in fewer than this many days.
      node_client_environment:
        type: dict
        description: >-
          Environment for the C(alluvium) commands that the role runs on the hosts. By default they
          trust the CA in O(node_certs_dir) and log in as C(admin) with O(node_admin_password_file).
          Without that file they log in as the one user whose certificate is in O(node_certs_dir).
          The user needs the privilege to operate the cluster.
      node_data_dir:
        type: str
        default: /var/lib/alluvium
        description: >-
          Data directory. It must be C(/var/lib/alluvium) or below, because the unit allows writes
          nowhere else. If you change it, the node starts empty.
      node_listen:
        type: str
        default: 0.0.0.0
        description: Address that the node listens on.
      node_client_port:
        type: int
        default: 7400
        description: Port for clients.
      node_peer_port:
        type: int
        default: 7401
        description: Port for the other nodes.
      node_http_port:
        type: int
        default: 7402
        description: Port for the HTTP API, which also serves health checks and metrics.
      node_pg_port:
        type: int
        default: 7432
        description: Port for PostgreSQL clients.
      node_metrics_port:
        type: int
        default: 0
        description: Port that serves only health checks and metrics, such as 7403. 0 turns it off.
      node_kafka_port:
        type: int
        default: 0
        description: Port for Kafka clients, such as 9092. 0 turns it off.
      node_kafka_advertise:
        type: str
        default: ""
        description: >-
          C(HOST:PORT) at which Kafka clients reach this very node. Defaults to O(node_address) with
          O(node_kafka_port).
      node_tier_url:
        type: str
        default: ""
        description: Store for tiered storage, such as C(s3://BUCKET/PREFIX), the same on all nodes.
      node_connect_allow:
        type: list
        elements: str
        default: []
        description: Hosts and networks to which SQL may connect, such as C(db.internal:5432).
      node_secret_key:
        type: str
        no_log: true
        default: ""
        description: >-
          At least 32 characters, the same on all nodes, with which the secrets of SQL are encrypted.
          Keep it in a vault.
      node_environment:
        type: dict
        default: {}
        description: >-
          Environment variables of the node and of backups, such as the credentials of an object
          store.
      node_backup_url:
        type: str
        default: ""
        description: >-
          Location of scheduled backups. It is an object store's URL, or a directory that the user
          C(alluvium) may write. If empty, there are none.
      node_backup_schedule:
        type: str
        default: "*-*-* 02:00:00 UTC"
        description: Times of the backups, as a calendar event of systemd, such as C(hourly).
      node_backup_host:
        type: str
        description: Host that takes the scheduled backups. Defaults to the first of the group.
      node_backup_environment:
        type: dict
        default: {}
        description: Further environment variables of scheduled backups.
      node_memory:
        type: str
        default: ""
        description: Memory budget, such as C(4GB). Defaults to half of the machine's memory.
      node_log:
        type: str
        default: info
        description: Log filter, such as C(info).
      node_extra_config:
        type: dict
        default: {}
        description: Additional configuration keys. They override those set by other variables.
      node_disk_free_min_mb:
        type: int
        default: 2048
        description: Minimum free space for the data directory, in MB.
      node_memory_min_mb:
        type: int
        default: 512
        description: Minimum memory of the host, in MB.
      node_clock_skew_max:
        type: int
        default: 2
        description: Maximum clock difference from the control machine, in seconds.
      node_drain_command:
        type: list
        elements: str
        default: []
        description: >-
          A program and its arguments, which run on the control machine before a node is restarted,
          with `node_address` as the last argument. It should take the node out of your load
          balancer, and return when the node's connections have ended.
      node_activate_command:
        type: list
        elements: str
        default: []
        description: Like `node_drain_command`, but runs when the restarted node is ready.
      node_ready_seconds:
        type: int
        default: 300
        description: Seconds to wait for a node to be ready or for the cluster to be healthy.
      node_lag_max:
        type: int
        default: 256
        description: >-
          Maximum lag, in log entries, of a partition's slowest replica before a node is stopped.
          Under load the lag is rarely 0.
  gate:
    short_description: Wait until it is safe to stop one node
    options: *options
  restart:
    short_description: Restart this node when it is safe, and wait until the cluster is healthy
    options: *options
  wait:
    short_description: Wait until a new machine's node is ready, or fail with the reason
    options: *options
