# A three-node cluster on one machine, monitored by Prometheus.
#
#   docker compose --file deploy/compose.yaml up --detach
#   docker compose --file deploy/compose.yaml --profile data up     # loads 49,574 sample events
#   docker compose --file deploy/compose.yaml exec node1 alluvium sql
#
# The file also works with podman-compose. It uses neither TLS nor authentication, so all ports are
# published on loopback only.
name: alluvium

x-node: &node
  image: ${ALLUVIUM_IMAGE:-alluvium:latest}
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  # A node writes only to its volume.
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  # A node transfers leadership of its partitions before it exits, which takes at most ten seconds.
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, /usr/bin/alluvium, status]
    interval: 10s
    timeout: 5s
    start_period: 60s

# The credentials of an object store. Each is passed on only if your shell sets it.
x-credentials: &credentials
  AWS_ACCESS_KEY_ID:
  AWS_SECRET_ACCESS_KEY:
  AWS_SESSION_TOKEN:
  AWS_REGION:
  AWS_ENDPOINT_URL:
  AZURE_STORAGE_ACCOUNT:
  AZURE_STORAGE_KEY:
  AZURE_STORAGE_SAS_TOKEN:

x-environment: &environment
  <<: *credentials
  # All nodes get the same list. The first seed creates the cluster and the others join it.
  ALLUVIUM_SEEDS: node1:7401,node2:7401,node3:7401
  ALLUVIUM_LISTEN: 0.0.0.0:7400
  ALLUVIUM_PEER_LISTEN: 0.0.0.0:7401
  ALLUVIUM_HTTP_LISTEN: 0.0.0.0:7402
  ALLUVIUM_PG_LISTEN: 0.0.0.0:7432
  # Required to listen on non-loopback addresses without certificates.
  ALLUVIUM_INSECURE: "true"
  ALLUVIUM_MEMORY_BYTES: ${ALLUVIUM_MEMORY_BYTES:-512MB}
  # Tiered storage, such as s3://BUCKET/PREFIX, and the hosts to which SQL may connect.
  ALLUVIUM_TIER_URL: ${ALLUVIUM_TIER_URL:-}
  ALLUVIUM_CONNECT_ALLOW: ${ALLUVIUM_CONNECT_ALLOW:-}
  # An empty value leaves the default of docs/CONFIGURATION.md.
  ALLUVIUM_HOLD_CLUSTER_VERSION: ${ALLUVIUM_HOLD_CLUSTER_VERSION:-}
  ALLUVIUM_TRANSACTION_TIMEOUT: ${ALLUVIUM_TRANSACTION_TIMEOUT:-}
  ALLUVIUM_SUBSCRIPTION_HISTORY: ${ALLUVIUM_SUBSCRIPTION_HISTORY:-}
  ALLUVIUM_KAFKA_CONNECTIONS: ${ALLUVIUM_KAFKA_CONNECTIONS:-}
  ALLUVIUM_KAFKA_HOST_CONNECTIONS: ${ALLUVIUM_KAFKA_HOST_CONNECTIONS:-}

services:
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *environment
      ALLUVIUM_NAME: node1
      ALLUVIUM_ADVERTISE: node1
      ALLUVIUM_LOCALITY: zone=a
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7402:7402"]
    volumes: ["node1:/var/lib/alluvium"]

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      ALLUVIUM_NAME: node2
      ALLUVIUM_ADVERTISE: node2
      ALLUVIUM_LOCALITY: zone=b
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7412:7402"]
    volumes: ["node2:/var/lib/alluvium"]

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      ALLUVIUM_NAME: node3
      ALLUVIUM_ADVERTISE: node3
      ALLUVIUM_LOCALITY: zone=c
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7422:7402"]
    volumes: ["node3:/var/lib/alluvium"]

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    restart: unless-stopped
    command: ["--config.file=/etc/prometheus/prometheus.yaml", "--storage.tsdb.path=/prometheus"]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./monitoring:/etc/prometheus:ro
      - prometheus:/prometheus

  # Load the pizza-orders sample data. Running them again adds nothing. Both services restart until
  # the cluster accepts their requests.
  streams:
    image: ${ALLUVIUM_IMAGE:-alluvium:latest}
    profiles: [data]
    command: [sql, --addr, "node1:7400", -f, /examples/pizza-orders/streams.sql]
    restart: on-failure
    volumes: ["../examples:/examples:ro"]
  events:
    image: ${ALLUVIUM_IMAGE:-alluvium:latest}
    profiles: [data]
    command:
      - ingest
      - --addr=node1:7400
      - --producer=compose
      - --quiet
      - sales
      - /examples/pizza-orders/sales.ndjson.gz
    # The named producer makes retries idempotent.
    restart: on-failure
    volumes: ["../examples:/examples:ro"]

  # Backs up at once, and again after every BACKUP_EVERY. BACKUP_URL defaults to a volume.
  backup:
    image: ${ALLUVIUM_IMAGE:-alluvium:latest}
    profiles: [backup]
    command:
      - backup
      - create
      - --addr=node1:7400
      - --every=${BACKUP_EVERY:-24h}
      - ${BACKUP_URL:-/var/lib/alluvium/backups}
    environment: *credentials
    restart: unless-stopped
    # The next backup continues an interrupted one.
    stop_signal: SIGKILL
    healthcheck: { disable: true }
    volumes: ["backups:/var/lib/alluvium"]

  # Grafana, with Prometheus as its data source: docker compose --profile dashboards up
  grafana:
    image: ${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.2.0}
    profiles: [dashboards]
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./monitoring/grafana/sources.yaml:/etc/grafana/provisioning/datasources/alluvium.yaml:ro
      - ./monitoring/grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/alluvium.yaml:ro
      - ./monitoring/grafana:/var/lib/grafana/dashboards:ro

volumes:
  node1:
  node2:
  node3:
  backups:
  prometheus:
