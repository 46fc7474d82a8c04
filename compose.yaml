# Three DKVS servers with a key, Prometheus and Grafana, on one machine. docs/start/install.md says how to build the image.
#
#   docker compose up --detach
#   docker compose exec dkvs-1 dkvs-server keygen /key/cluster.key --client me --role admin    # prints a credential
#
# Redis is on the ports 6379 to 6381, the live page on 8080, Prometheus on 9090 and Grafana on 3000, all on loopback.
# A Redis application connects to redis://:CREDENTIAL@127.0.0.1:6379.
name: dkvs

x-image: &image
  image: dkvs:0.7.0
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-server: &server
  <<: *image
  restart: unless-stopped
  stop_grace_period: 1m
  # A server sizes its caches and budgets by this. Together the three have to fit the machine.
  mem_limit: 512m
  depends_on:
    key: { condition: service_completed_successfully }

x-settings: &settings
  DKVS_LISTEN: 0.0.0.0:1234
  DKVS_RING_FILE: /etc/dkvs/servers.txt
  DKVS_CLUSTER_KEY: /key/cluster.key
  DKVS_REDIS: 0.0.0.0:6379
  DKVS_HTTP: 0.0.0.0:8080
  # The front ends are reached only from this machine.
  DKVS_TLS: "off"

services:
  # Makes the cluster's key at the first start.
  key:
    <<: *image
    command: [keygen, --if-missing, /data/cluster.key]
    volumes: ["key:/data"]

  # Gives Prometheus a credential that reads no data, so that it never sees the key.
  credential:
    <<: *image
    command: [keygen, /key/cluster.key, --client, metrics, --role, monitor, --output, /data/prometheus]
    volumes: ["key:/key:ro", "credential:/data"]
    depends_on:
      key: { condition: service_completed_successfully }

  dkvs-1:
    <<: *server
    environment: { <<: *settings, DKVS_ADVERTISE: "dkvs-1:1234" }
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8080:8080"]
    volumes: ["data-1:/data", "key:/key:ro", "./packaging/compose/servers.txt:/etc/dkvs/servers.txt:ro"]

  dkvs-2:
    <<: *server
    environment: { <<: *settings, DKVS_ADVERTISE: "dkvs-2:1234" }
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["data-2:/data", "key:/key:ro", "./packaging/compose/servers.txt:/etc/dkvs/servers.txt:ro"]

  dkvs-3:
    <<: *server
    environment: { <<: *settings, DKVS_ADVERTISE: "dkvs-3:1234" }
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["data-3:/data", "key:/key:ro", "./packaging/compose/servers.txt:/etc/dkvs/servers.txt:ro"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - prometheus:/prometheus
      - credential:/credential:ro
      - ./packaging/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./configs/alerts.yml:/etc/prometheus/alerts.yml:ro
    depends_on:
      credential: { condition: service_completed_successfully }

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      # Visitors may only look. Nobody logs in, because Grafana's first password is well known.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/dkvs.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./packaging/compose/grafana-datasource.yml:/etc/grafana/provisioning/datasources/dkvs.yml:ro
      - ./packaging/compose/grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/dkvs.yml:ro
      - ./configs/grafana-dashboard.json:/etc/grafana/dashboards/dkvs.json:ro

volumes:
  key:
  credential:
  data-1:
  data-2:
  data-3:
  prometheus:
