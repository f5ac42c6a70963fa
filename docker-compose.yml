# Three nodes, one per availability zone, one endpoint for all of them, and two workers. docker-compose 1.29 works too.
#
#   docker compose --env-file deploy/faults.env up -d
#   docker compose run --rm chaos     injects faults, checks the guarantees, and writes a report into ./reports
#   docker compose run --rm shell     opens a shell with the `tristream` command
#   docker compose run --rm lab       runs `tristream-lab`: the simulation and the model checker, which need no cluster
#
# Applications and browsers use http://127.0.0.1:4560, which survives the loss of a node. Ports 4567 to 4569, and 6567 to
# 6569 for TLS, reach one node each. The Rust client and the `tristream` command on the host use the peer ports, 5567 to
# 5569. Keep those on 127.0.0.1: see docs/operating/deploy.md.
#
# Each service extends one of deploy/compose/base.yml, which has its entrypoint and the volumes that all nodes share.

# Only az-a builds or downloads the image. The name `tristream` in a registry is not ours.
x-image: &image
  image: &image-name "${TRISTREAM_IMAGE:-tristream:latest}"
  pull_policy: never

x-node: &node
  # A small init as process 1 passes signals on and reaps.
  init: true
  # A container that `docker kill` or `docker stop` ended stays down until it is started again.
  restart: unless-stopped
  stop_grace_period: 20s
  networks: [cluster]

x-environment: &environment
  TRISTREAM_NODES: "az-a=az-a:5567/az-a:4567,az-b=az-b:5567/az-b:4567,az-c=az-c:5567/az-c:4567"
  TRISTREAM_DATA_DIR: /var/lib/tristream
  # A node whose volume was removed copies the data from the other two: see docs/operating/replace.md.
  TRISTREAM_JOIN: "1"
  # The nodes share the machine's memory. Set this to 1 if you give each container a limit of its own.
  TRISTREAM_NODES_ON_MACHINE: "${TRISTREAM_NODES_ON_MACHINE:-3}"
  TRISTREAM_KINESIS_LISTEN: 0.0.0.0:4567
  TRISTREAM_PEER_LISTEN: 0.0.0.0:5567
  # The ports are published only on loopback, so the nodes may serve them without keys and without TLS.
  TRISTREAM_OPEN: "1"
  TRISTREAM_ALLOW_PLAIN_HTTP: "1"
  # The service `endpoint` connects here, and passes on each caller's address with the PROXY protocol.
  TRISTREAM_PROXY_LISTEN: 0.0.0.0:4560
  TRISTREAM_PROXY_FROM: endpoint
  # The base of the links that commands print.
  TRISTREAM_PUBLIC_URL: "http://127.0.0.1:${TRISTREAM_ENDPOINT_PORT:-4560}"
  # How the commands and the advice of the console address this cluster from the host.
  TRISTREAM_COMPOSE_COMMAND: "docker compose ${TRISTREAM_COMPOSE_FLAGS:-}"
  # The first node to start generates a certificate for all three. Clients must trust ca.pem in this directory.
  TRISTREAM_TLS_LISTEN: 0.0.0.0:6567
  TRISTREAM_TLS_DIR: /var/lib/tristream-tls
  TRISTREAM_TLS_NAMES: "az-a,az-b,az-c,${TRISTREAM_TLS_NAMES:-}"
  # Streams to create before the nodes are healthy: `TRISTREAM_STREAMS=orders:4,clicks docker compose up -d`.
  TRISTREAM_STREAMS: "${TRISTREAM_STREAMS:-}"
  # The region of those streams. Choose it before the first start: a cluster that has anything in it keeps its region.
  TRISTREAM_REGION: "${TRISTREAM_REGION:-}"
  # With 1, CreateStream and DeleteStream respond only when they have finished.
  TRISTREAM_WAIT_FOR_STREAMS: "${TRISTREAM_WAIT_FOR_STREAMS:-}"
  # Web pages that may use the cluster in addition to local ones, and host names for the console:
  # `TRISTREAM_ALLOW_ORIGIN=https://app.example docker compose up -d`.
  TRISTREAM_ALLOW_ORIGIN: "${TRISTREAM_ALLOW_ORIGIN:-}"
  # Further host names under which Prometheus may reach an open cluster.
  TRISTREAM_PUBLIC_NAMES: "${TRISTREAM_PUBLIC_NAMES:-}"
  # `TRISTREAM_SECURE=1 docker compose up -d` secures the cluster for good: see docs/operating/security.md. The secret
  # and the root key are then in this directory. Until then it has the storage key of encrypted streams.
  TRISTREAM_SECURE: "${TRISTREAM_SECURE:-}"
  TRISTREAM_SECRETS: /var/lib/tristream-secrets
  # Off by default. A fault needs the token, which the first node generates: see docs/guides/faults.md.
  TRISTREAM_ENABLE_FAULTS: "${TRISTREAM_ENABLE_FAULTS:-}"
  TRISTREAM_FAULT_TOKEN_FILE: /var/lib/tristream-secrets/fault-token
  # Delays every message between zones by up to 100 ms. It requires faults to be enabled.
  TRISTREAM_ZONE_DELAY_MS: "${TRISTREAM_ZONE_DELAY_MS:-}"
  # Every level but the default can lose acknowledged records: see docs/guides/durability.md.
  TRISTREAM_DURABILITY: "${TRISTREAM_DURABILITY:-}"
  TRISTREAM_QUOTAS: "${TRISTREAM_QUOTAS:-}"
  TRISTREAM_DEDUPE_ALL_SDKS: "${TRISTREAM_DEDUPE_ALL_SDKS:-}"
  # s3://BUCKET/PREFIX, or /var/lib/tristream-archive for a volume. An archive cannot be turned off, so keep these in
  # `.env`: see docs/operating/archive.md.
  TRISTREAM_ARCHIVE: "${TRISTREAM_ARCHIVE:-}"
  TRISTREAM_ARCHIVE_LOCAL: "${TRISTREAM_ARCHIVE_LOCAL:-}"
  TRISTREAM_ARCHIVE_INTERVAL: "${TRISTREAM_ARCHIVE_INTERVAL:-}"
  TRISTREAM_ARCHIVE_HISTORY: "${TRISTREAM_ARCHIVE_HISTORY:-}"
  TRISTREAM_ARCHIVE_ENDPOINT: "${TRISTREAM_ARCHIVE_ENDPOINT:-}"
  TRISTREAM_ARCHIVE_REGION: "${TRISTREAM_ARCHIVE_REGION:-}"
  TRISTREAM_ARCHIVE_ACCESS_KEY_ID: "${TRISTREAM_ARCHIVE_ACCESS_KEY_ID:-}"
  TRISTREAM_ARCHIVE_SECRET_ACCESS_KEY: "${TRISTREAM_ARCHIVE_SECRET_ACCESS_KEY:-}"
  # For `docker compose exec az-a tristream put ...`: any living node will do.
  TRISTREAM_ENDPOINTS: az-a:5567,az-b:5567,az-c:5567

# For `docker compose run`. These have no `depends_on`, which would recreate the nodes without the variables of `up`.
x-tool: &tool
  <<: *image
  profiles: [tools]
  init: true
  networks: [cluster]
  healthcheck: { disable: true }
  working_dir: /checkout
  environment:
    TRISTREAM_ENDPOINTS: az-a:5567,az-b:5567,az-c:5567
    TRISTREAM_SECRETS: /var/lib/tristream-secrets
    TRISTREAM_FAULT_TOKEN_FILE: /var/lib/tristream-secrets/fault-token
    TRISTREAM_PUBLIC_URL: "http://127.0.0.1:${TRISTREAM_ENDPOINT_PORT:-4560}"
    TRISTREAM_BACKUP_STORAGE_KEY: "${TRISTREAM_BACKUP_STORAGE_KEY:-}"
    TRISTREAM_URL: http://endpoint:4560
    TRISTREAM_REPORT_DIR: reports
    AWS_ENDPOINT_URL_KINESIS: http://endpoint:4560
  volumes:
    - .:/checkout:z
    - secrets:/var/lib/tristream-secrets:ro

services:
  az-a:
    <<: *node
    extends: { file: deploy/compose/base.yml, service: node-that-gets-the-image }
    image: *image-name
    # `docker network disconnect` and `connect` lose the service's name, but Docker registers the host name again.
    hostname: az-a
    environment:
      <<: *environment
      TRISTREAM_AZ: az-a
    ports:
      - "127.0.0.1:${TRISTREAM_KINESIS_PORT_A:-4567}:4567"
      - "127.0.0.1:${TRISTREAM_PEER_PORT_A:-5567}:5567"
      - "127.0.0.1:${TRISTREAM_TLS_PORT_A:-6567}:6567"
    volumes:
      - az-a:/var/lib/tristream
  az-b:
    <<: [*node, *image]
    extends: { file: deploy/compose/base.yml, service: node }
    hostname: az-b
    environment:
      <<: *environment
      TRISTREAM_AZ: az-b
    ports:
      - "127.0.0.1:${TRISTREAM_KINESIS_PORT_B:-4568}:4567"
      - "127.0.0.1:${TRISTREAM_PEER_PORT_B:-5568}:5567"
      - "127.0.0.1:${TRISTREAM_TLS_PORT_B:-6568}:6567"
    volumes:
      - az-b:/var/lib/tristream
  az-c:
    <<: [*node, *image]
    extends: { file: deploy/compose/base.yml, service: node }
    hostname: az-c
    environment:
      <<: *environment
      TRISTREAM_AZ: az-c
    ports:
      - "127.0.0.1:${TRISTREAM_KINESIS_PORT_C:-4569}:4567"
      - "127.0.0.1:${TRISTREAM_PEER_PORT_C:-5569}:5567"
      - "127.0.0.1:${TRISTREAM_TLS_PORT_C:-6569}:6567"
    volumes:
      - az-c:/var/lib/tristream
  endpoint:
    <<: [*node, *image]
    extends: { file: deploy/compose/base.yml, service: haproxy }
    hostname: endpoint
    healthcheck:
      test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:4560/readyz?node"]
      timeout: 10s
    ports: ["127.0.0.1:${TRISTREAM_ENDPOINT_PORT:-4560}:4560"]
    volumes:
      - ./deploy:/etc/tristream:ro,z
  worker-1: &worker
    <<: [*node, *image]
    extends: { file: deploy/compose/base.yml, service: worker }
    command: [worker]
    environment:
      TRISTREAM_ENDPOINTS: az-a:5567,az-b:5567,az-c:5567
      # Create deploy/worker.toml for anything but buckets: see docs/operating/workers.md. Git ignores it.
      TRISTREAM_WORKER_CONFIG: /etc/tristream/worker.toml
      TRISTREAM_BUCKET_ROOT: /var/lib/tristream-buckets
      # On a secured cluster the nodes put the workers' key here. Workers never see the cluster secret.
      TRISTREAM_WORKER_KEY_DIR: /var/lib/tristream-secrets/worker
    volumes:
      - ./deploy:/etc/tristream:ro,z
      - worker-key:/var/lib/tristream-secrets/worker:ro
      - buckets:/var/lib/tristream-buckets
  worker-2: *worker
  chaos:
    <<: *tool
    extends: { file: deploy/compose/base.yml, service: chaos }
    # After `docker stop`, it heals its faults and goes on to its verdict.
    stop_grace_period: 2m
  shell:
    <<: *tool
    extends: { file: deploy/compose/base.yml, service: shell }
    command: [bash]
  # Writes the directory of az-a, and can read a backup of any owner: see docs/operating/backup.md.
  restore:
    <<: *image
    extends: { file: deploy/compose/base.yml, service: restore }
    profiles: [tools]
    networks: [cluster]
    healthcheck: { disable: true }
    environment:
      <<: *environment
      TRISTREAM_AZ: az-a
    volumes:
      - az-a:/var/lib/tristream
  lab:
    extends: { file: deploy/compose/base.yml, service: lab }
    # The first `run` builds this image. Its own profile keeps `up` and the other tools from building it.
    build: { context: ., dockerfile: deploy/lab/Dockerfile }
    profiles: [lab]
    init: true
    networks: [cluster]
    working_dir: /checkout
    # For `docker compose run --rm --service-ports lab model --explore`.
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - .:/checkout:z

networks:
  cluster:

volumes:
  az-a:
  az-b:
  az-c:
  tls:
  secrets:
  worker-key:
  buckets:
  archive:
