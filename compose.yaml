# A Felix cluster of three brokers, with PostgreSQL, Prometheus and Grafana, for trying it out on one machine:
#
#   docker compose up
#   docker compose run --rm felixctl sub orders
#   docker compose run --rm felixctl pub orders 'hello'
#
# Every port is on 127.0.0.1 and the credentials are made at the first start, for this machine only. `docker compose down -v`
# throws everything away. docs/guides/compose.md says more.
#
# The programs of Felix share one network, that of `pod`: what they say to each other in plain HTTP stays on their
# loopback address, and metrics and bootstrap listeners are reached by nobody else.

# No container is root, can become it, or can write anything but its volumes and /tmp.
x-closed: &closed
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp:mode=1777,size=64m"]
  restart: on-failure
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

x-felix: &felix
  <<: *closed
  image: ${FELIX_IMAGE:-felix:local}
  network_mode: "service:pod"

x-health: &health
  interval: 3s
  timeout: 5s
  retries: 40

x-broker: &broker
  <<: *felix
  command: ["felix-broker"]
  depends_on:
    install: { condition: service_completed_successfully }

x-broker-environment: &broker-environment
  FELIX_DURABLE_STORAGE_DIR: /var/lib/felix/broker/data
  FELIX_CONTROLPLANE_URL: http://127.0.0.1:8443
  FELIX_TLS_CERT: /etc/felix/broker/server.pem
  FELIX_TLS_KEY: /etc/felix/broker/server.key

# Brokers redirect clients to each other, so each has the same port inside the pod and on the host.
x-brokers: &brokers 127.0.0.1:${FELIX_BROKER_PORT:-5000},127.0.0.1:${FELIX_BROKER_2_PORT:-5001},127.0.0.1:${FELIX_BROKER_3_PORT:-5002}

services:
  # Makes the secrets of bootstrap and database once, then holds the network.
  pod:
    <<: *closed
    image: ${FELIX_IMAGE:-felix:local}
    build:
      context: .
      dockerfile: deploy/images/Containerfile
      args:
        RUST: ${FELIX_RUST_IMAGE:-docker.io/library/rust:1-bookworm}
        BASE: ${FELIX_BASE_IMAGE:-docker.io/library/debian:bookworm-slim}
    command: ["felix-pod"]
    init: true
    stop_grace_period: 1s
    healthcheck:
      <<: *health
      test: ["CMD", "test", "-e", "/tmp/prepared"]
    volumes:
      - secrets:/etc/felix/secrets
      - database-password:/etc/felix/database
    ports:
      - "127.0.0.1:${FELIX_BROKER_PORT:-5000}:${FELIX_BROKER_PORT:-5000}/udp"
      - "127.0.0.1:${FELIX_BROKER_2_PORT:-5001}:${FELIX_BROKER_2_PORT:-5001}/udp"
      - "127.0.0.1:${FELIX_BROKER_3_PORT:-5002}:${FELIX_BROKER_3_PORT:-5002}/udp"
      - "127.0.0.1:${FELIX_CONTROLPLANE_PORT:-8443}:8443"
      - "127.0.0.1:${FELIX_KAFKA_PORT:-9092}:9092"
      - "127.0.0.1:${FELIX_GATEWAY_PORT:-8787}:8787"
      - "127.0.0.1:${FELIX_PROMETHEUS_PORT:-9090}:9090"
      - "127.0.0.1:${FELIX_GRAFANA_PORT:-3000}:3000"

  postgres:
    <<: *closed
    image: ${FELIX_POSTGRES_IMAGE:-felix-postgres:local}
    build:
      context: .
      dockerfile: deploy/images/debian.Containerfile
      args:
        BASE: ${FELIX_BASE_IMAGE:-docker.io/library/debian:bookworm-slim}
        PACKAGE: postgresql
        DATA: /var/lib/postgresql/data
    command: ["postgres-start"]
    # Its fast shutdown; on SIGTERM it would wait until the control plane has hung up.
    stop_signal: SIGINT
    depends_on:
      pod: { condition: service_healthy }
    environment:
      POSTGRES_USER: felix
      POSTGRES_DB: felix
      POSTGRES_PASSWORD_FILE: /etc/felix/database/password
    healthcheck:
      <<: *health
      test: ["CMD", "bash", "-c", "exec /usr/lib/postgresql/*/bin/pg_isready --quiet --host=127.0.0.1"]
    volumes:
      - database-password:/etc/felix/database:ro
      - postgres:/var/lib/postgresql/data

  controlplane:
    <<: *felix
    command: ["felix-controlplane"]
    depends_on:
      postgres: { condition: service_healthy }
    environment:
      FELIX_CONTROLPLANE_BIND: 0.0.0.0:8443
      # Beyond the pod it is published on the machine's loopback address alone.
      FELIX_CONTROLPLANE_ALLOW_PLAIN_HTTP: "true"
      FELIX_CONTROLPLANE_METRICS_BIND: 127.0.0.1:8081
      FELIX_CONTROLPLANE_DATA_DIR: /var/lib/felix/controlplane/data
      FELIX_CONTROLPLANE_POSTGRES_URL_FILE: /etc/felix/secrets/postgres.url
      FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS: ${FELIX_FAILURE_TIMEOUT_MS:-1500}
      FELIX_BOOTSTRAP_ENABLED: "true"
      FELIX_BOOTSTRAP_DEV_TOKENS: "true"
      FELIX_BOOTSTRAP_TOKEN_FILE: /etc/felix/secrets/bootstrap
      FELIX_SHUTDOWN_PREDRAIN_MS: "0"
      FELIX_CONTROLPLANE_OIDC_ALLOW_PRIVATE_IDP: ${FELIX_OIDC_ALLOW_PRIVATE:-false}
      FELIX_CONTROLPLANE_OIDC_ALLOW_INSECURE_HTTP: ${FELIX_OIDC_ALLOW_HTTP:-false}
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8081"]
    volumes:
      - secrets:/etc/felix/secrets:ro
      - controlplane:/var/lib/felix/controlplane

  # Runs once and may run again: the tenant, and each program's own credentials.
  install:
    <<: *felix
    command: ["felix-install"]
    depends_on:
      controlplane: { condition: service_healthy }
    environment: &install-environment
      FELIX_CONTROLPLANE_URL: http://127.0.0.1:8443
      FELIX_BOOTSTRAP_TOKEN_FILE: /etc/felix/secrets/bootstrap
    volumes:
      - secrets:/etc/felix/secrets:ro
      - install:/etc/felix/install
      - trust:/etc/felix/trust
      - broker-credentials:/etc/felix/broker
      - broker-2-credentials:/etc/felix/broker-2
      - broker-3-credentials:/etc/felix/broker-3
      - kafka-credentials:/etc/felix/kafka
      - client-credentials:/etc/felix/client

  broker:
    <<: *broker
    environment:
      <<: *broker-environment
      FELIX_NODE_ID: broker
      FELIX_QUIC_BIND: 0.0.0.0:${FELIX_BROKER_PORT:-5000}
      FELIX_CLIENT_ADVERTISE_ADDR: 127.0.0.1:${FELIX_BROKER_PORT:-5000}
      FELIX_INTERNAL_BIND: 127.0.0.1:7000
      FELIX_BROKER_METRICS_BIND: 127.0.0.1:8080
      FELIX_NODE_TOKEN_FILE: /etc/felix/broker/broker.token
      FELIX_NODE_REFRESH_TOKEN_FILE: /etc/felix/broker/broker.refresh
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8080"]
    volumes:
      - broker-credentials:/etc/felix/broker
      - broker:/var/lib/felix/broker

  broker-2:
    <<: *broker
    environment:
      <<: *broker-environment
      FELIX_NODE_ID: broker-2
      FELIX_QUIC_BIND: 0.0.0.0:${FELIX_BROKER_2_PORT:-5001}
      FELIX_CLIENT_ADVERTISE_ADDR: 127.0.0.1:${FELIX_BROKER_2_PORT:-5001}
      FELIX_INTERNAL_BIND: 127.0.0.1:7001
      FELIX_BROKER_METRICS_BIND: 127.0.0.1:8083
      FELIX_NODE_TOKEN_FILE: /etc/felix/broker/broker-2.token
      FELIX_NODE_REFRESH_TOKEN_FILE: /etc/felix/broker/broker-2.refresh
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8083"]
    volumes:
      - broker-2-credentials:/etc/felix/broker
      - broker-2:/var/lib/felix/broker

  broker-3:
    <<: *broker
    environment:
      <<: *broker-environment
      FELIX_NODE_ID: broker-3
      FELIX_QUIC_BIND: 0.0.0.0:${FELIX_BROKER_3_PORT:-5002}
      FELIX_CLIENT_ADVERTISE_ADDR: 127.0.0.1:${FELIX_BROKER_3_PORT:-5002}
      FELIX_INTERNAL_BIND: 127.0.0.1:7002
      FELIX_BROKER_METRICS_BIND: 127.0.0.1:8084
      FELIX_NODE_TOKEN_FILE: /etc/felix/broker/broker-3.token
      FELIX_NODE_REFRESH_TOKEN_FILE: /etc/felix/broker/broker-3.refresh
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8084"]
    volumes:
      - broker-3-credentials:/etc/felix/broker
      - broker-3:/var/lib/felix/broker

  # Creates the sample stream and caches, with a copy on each broker.
  content:
    <<: *felix
    command: ["felixctl", "install", "/etc/felix/install", "--nodes", "3"]
    depends_on:
      broker: { condition: service_healthy }
      broker-2: { condition: service_healthy }
      broker-3: { condition: service_healthy }
    environment: *install-environment
    volumes:
      - secrets:/etc/felix/secrets:ro
      - install:/etc/felix/install

  kafka:
    <<: *felix
    command: ["felix-kafka"]
    depends_on:
      broker: { condition: service_healthy }
    environment:
      FELIX_KAFKA_BIND: 0.0.0.0:9092
      FELIX_KAFKA_ADVERTISE_ADDR: 127.0.0.1:${FELIX_KAFKA_PORT:-9092}
      FELIX_KAFKA_PLAINTEXT: "true"
      FELIX_KAFKA_METRICS_BIND: 127.0.0.1:8082
      FELIX_KAFKA_BROKERS: *brokers
      FELIX_KAFKA_BROKER_CA: /etc/felix/trust/ca.pem
      FELIX_KAFKA_BROKER_NAME: localhost
      FELIX_KAFKA_CONTROLPLANE_URL: http://127.0.0.1:8443
      FELIX_KAFKA_NODE_TOKEN_FILE: /etc/felix/kafka/kafka.token
      FELIX_KAFKA_NODE_REFRESH_TOKEN_FILE: /etc/felix/kafka/kafka.refresh
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8082"]
    volumes:
      - trust:/etc/felix/trust:ro
      - kafka-credentials:/etc/felix/kafka

  gateway:
    <<: *felix
    command: ["felix-gateway"]
    depends_on:
      broker: { condition: service_healthy }
    environment:
      GATEWAY_LISTEN: 0.0.0.0:8787
      GATEWAY_PUBLIC_URL: http://127.0.0.1:${FELIX_GATEWAY_PORT:-8787}
      GATEWAY_ORIGINS: http://localhost:${FELIX_GATEWAY_PORT:-8787}
      GATEWAY_SCOPE_FILE: /etc/felix-gateway/scope.toml
      GATEWAY_TENANT: dev
      # Your provider: people sign in there, and the tenant must trust it (docs/guides/compose.md).
      GATEWAY_OIDC_ISSUER: ${FELIX_OIDC_ISSUER:-http://127.0.0.1:9400}
      GATEWAY_OIDC_CLIENT_ID: ${FELIX_OIDC_CLIENT_ID:-felix-dev}
      GATEWAY_FELIX_BROKERS: *brokers
      GATEWAY_FELIX_SERVER_NAME: localhost
      GATEWAY_FELIX_CA_FILE: /etc/felix/trust/ca.pem
      GATEWAY_FELIX_CONTROL_PLANE: http://127.0.0.1:8443
      # The whiteboard. The console is at /console in any case.
      GATEWAY_WEB_DIR: /srv/typescript/examples/whiteboard/dist
    healthcheck:
      <<: *health
      test: ["CMD", "felix-ready", "8787", "/live"]
    volumes:
      - trust:/etc/felix/trust:ro
      - ./clients/felixctl/dev/src/board.toml:/etc/felix-gateway/scope.toml:ro
      - ./clients/typescript:/srv/typescript:ro

  prometheus:
    <<: *closed
    image: ${FELIX_PROMETHEUS_IMAGE:-felix-prometheus:local}
    build:
      context: .
      dockerfile: deploy/images/debian.Containerfile
      args:
        BASE: ${FELIX_BASE_IMAGE:-docker.io/library/debian:bookworm-slim}
        PACKAGE: prometheus
        DATA: /var/lib/prometheus/data
    network_mode: "service:pod"
    command:
      - prometheus
      - --config.file=/etc/felix-prometheus/prometheus.yml
      - --storage.tsdb.path=/var/lib/prometheus/data
      - --storage.tsdb.retention.size=1GB
      - --web.listen-address=0.0.0.0:9090
    depends_on:
      pod: { condition: service_healthy }
    healthcheck:
      <<: *health
      test: ["CMD", "bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/9090; printf 'GET /-/ready HTTP/1.0\\r\\n\\r\\n' >&3; grep -q ' 200 ' <&3"]
    volumes:
      - ./deploy/prometheus:/etc/felix-prometheus:ro
      - prometheus:/var/lib/prometheus/data

  # Debian has no Grafana, so this image alone comes from elsewhere.
  grafana:
    <<: *closed
    image: ${FELIX_GRAFANA_IMAGE:-docker.io/grafana/grafana:12.2.0}
    # The user that owns its data in its maker's image.
    user: "472"
    network_mode: "service:pod"
    depends_on:
      prometheus: { condition: service_healthy }
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # It would fetch plugins from its maker at every start.
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/felix-grafana/felix.json
    healthcheck:
      <<: *health
      test: ["CMD", "curl", "--fail", "--silent", "--output", "/dev/null", "http://127.0.0.1:3000/api/health"]
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/etc/felix-grafana:ro
      - grafana:/var/lib/grafana

  # Says how to connect once everything of Felix is up.
  settings:
    <<: *felix
    command: ["felix-settings"]
    depends_on:
      content: { condition: service_completed_successfully }
      kafka: { condition: service_healthy }
      gateway: { condition: service_healthy }
    environment:
      FELIX_BROKERS: *brokers
      FELIX_CONTROLPLANE_PORT: ${FELIX_CONTROLPLANE_PORT:-8443}
      FELIX_KAFKA_PORT: ${FELIX_KAFKA_PORT:-9092}
      FELIX_GATEWAY_PORT: ${FELIX_GATEWAY_PORT:-8787}
      FELIX_PROMETHEUS_PORT: ${FELIX_PROMETHEUS_PORT:-9090}
      FELIX_GRAFANA_PORT: ${FELIX_GRAFANA_PORT:-3000}

  # `docker compose run --rm felixctl ...`
  felixctl:
    <<: *felix
    restart: "no"
    # A process 1 would not end on Ctrl-C or SIGTERM unless it asks for them.
    init: true
    entrypoint: ["felixctl"]
    command: ["stream", "ls"]
    profiles: ["tools"]
    # No broker is named, because `run` would start one that you stopped.
    depends_on:
      controlplane: { condition: service_healthy }
    environment:
      FELIX_BROKERS: *brokers
      FELIX_SERVER_NAME: localhost
      FELIX_CA_FILE: /etc/felix/trust/ca.pem
      FELIX_AUTH_TENANT: dev
      FELIX_NAMESPACE: default
      FELIX_CONTROLPLANE_URL: http://127.0.0.1:8443
      FELIX_BROKER_ADMIN_URL: http://127.0.0.1:8080
      FELIX_SERVICE_ACCOUNT_KEY_FILE: /etc/felix/client/felixctl.key
    volumes:
      - trust:/etc/felix/trust:ro
      - client-credentials:/etc/felix/client:ro

volumes:
  secrets:
  database-password:
  install:
  trust:
  broker-credentials:
  broker-2-credentials:
  broker-3-credentials:
  kafka-credentials:
  client-credentials:
  controlplane:
  broker:
  broker-2:
  broker-3:
  postgres:
  prometheus:
  grafana:
