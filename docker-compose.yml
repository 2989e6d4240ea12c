# Three nodes in three zones, each with its own volume, a worker for deliveries, triggers and queries, and a gateway for devices.
#
#   ./scripts/package                                   # builds the image; or: docker compose build
#   docker compose up -d --wait
#   aws kinesis list-streams --endpoint-url http://localhost:7070
#   docker compose exec node-1 braid cluster status
#   docker compose exec node-1 braid delivery create lake --stream STREAM --to file:///var/lib/braid-worker/lake
#   docker compose run --rm -u "$(id -u)" -v "$PWD:/keys" gateway thing create pump --dir /keys
#
# The ports are published only on this machine's loopback address, because the nodes don't authenticate clients
# (docs/reference/configuration.md). A Kinesis client may use any of the three nodes. Run the `braid` command inside a container:
# it connects directly to the leaders, by names that exist only there.
#
#   docker compose --profile watch up -d                # adds Prometheus and Grafana: http://localhost:3000

x-node: &node
  image: braid
  build: .
  restart: on-failure
  stop_grace_period: 40s # the node first hands over its leaderships and flushes its logs
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: { nofile: "${BRAID_NOFILE:-65536}", core: 0 } # a node has keys and records in its memory
  mem_limit: 2g
  healthcheck:
    test: [CMD, braid, node, ready, --endpoint, "localhost:7070"]
    interval: 5s
    timeout: 5s
    start_period: 60s

x-environment: &environment
  BRAID_CLUSTER: >-
    id=1,zone=a,peer=node-1:7071,client=node-1:7070;id=2,zone=b,peer=node-2:7071,client=node-2:7070;id=3,zone=c,peer=node-3:7071,client=node-3:7070
  BRAID_METRICS_LISTEN: 0.0.0.0:7072
  # Only these containers can reach the nodes' peer ports. On several machines, use certificates instead: docs/operate/security.md
  BRAID_INSECURE: "on"
  # for the `braid` command inside the containers
  BRAID_ENDPOINT: node-1:7070,node-2:7070,node-3:7070

services:
  node-1:
    <<: *node
    environment: { <<: *environment, BRAID_NODE_ID: "1", BRAID_ZONE: a }
    volumes: ["node-1:/var/lib/braid"]
    ports: ["127.0.0.1:7070:7070"]
  node-2:
    <<: *node
    environment: { <<: *environment, BRAID_NODE_ID: "2", BRAID_ZONE: b }
    volumes: ["node-2:/var/lib/braid"]
    ports: ["127.0.0.1:7170:7070"]
  node-3:
    <<: *node
    environment: { <<: *environment, BRAID_NODE_ID: "3", BRAID_ZONE: c }
    volumes: ["node-3:/var/lib/braid"]
    ports: ["127.0.0.1:7270:7070"]

  worker:
    <<: *node
    command: [worker, --config, /etc/braid/worker.toml]
    environment: { BRAID_ENDPOINT: "node-1:7070,node-2:7070,node-3:7070" }
    depends_on: [node-1, node-2, node-3] # so it stops first, and can finish its batches
    mem_limit: 1g
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/7073"]
      interval: 5s
    volumes:
      - ./packaging/compose-worker.toml:/etc/braid/worker.toml:ro
      - /etc/ssl/certs:/etc/ssl/certs:ro # the host's CAs, which may include a private one
      - worker:/var/lib/braid-worker

  gateway:
    <<: *node
    command: [gateway, --config, /etc/braid/gateway.toml]
    environment: { BRAID_ENDPOINT: "node-1:7070,node-2:7070,node-3:7070" }
    depends_on: [node-1, node-2, node-3] # so it stops first, and can save its sessions
    mem_limit: 1g
    healthcheck:
      test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/7074"] # its other ports open with the first thing or rule
      interval: 5s
    volumes: ["./packaging/compose-gateway.toml:/etc/braid/gateway.toml:ro"]
    ports: ["127.0.0.1:8883:8883", "127.0.0.1:8443:8443"]

  prometheus:
    profiles: [watch]
    image: prom/prometheus:v3.5.0
    read_only: true
    mem_limit: 1g
    volumes:
      - ./packaging/watch/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./packaging/watch/alerts.yml:/etc/prometheus/alerts.yml:ro
      - ./packaging/watch/worker-alerts.yml:/etc/prometheus/worker-alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    profiles: [watch]
    image: grafana/grafana:12.1.1
    mem_limit: 512m
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/braid.json
    volumes:
      - ./packaging/watch/datasource.yml:/etc/grafana/provisioning/datasources/braid.yml:ro
      - ./packaging/watch/dashboards.yml:/etc/grafana/provisioning/dashboards/braid.yml:ro
      - ./packaging/watch/dashboard.json:/etc/grafana/provisioning/dashboards/braid.json:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  node-1:
  node-2:
  node-3:
  worker:
  prometheus:
