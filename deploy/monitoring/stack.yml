# Prometheus and Grafana for a Shoal swarm. docs/operate/monitoring.md explains how to deploy this stack.
services:
  prometheus:
    image: prom/prometheus:v3.5.0
    # The files in an existing volume belong to root.
    user: root
    # Prometheus reads the list of nodes from the read-only API socket, which this label provides on any node.
    # Prometheus has no sign-in, so its port is not published.
    labels: {shoal.api: read-only}
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
      - --storage.tsdb.retention.size=5GB
    volumes:
      - prometheus:/prometheus
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}
    deploy:
      # Alerts must continue if the node fails, even without the history.
      labels: {shoal.wait-for-volumes: "false"}

  grafana:
    image: grafana/grafana:12.3.1
    ports: ["${GRAFANA_PORT:-3000}:3000"]
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana-admin-password
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/shoal.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
    secrets: [grafana-admin-password]
    volumes:
      - grafana:/var/lib/grafana
    configs:
      - {source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yml}
      - {source: provider, target: /etc/grafana/provisioning/dashboards/shoal.yml}
      - {source: dashboard, target: /etc/grafana/dashboards/shoal.json}
    deploy:
      labels: {shoal.wait-for-volumes: "false"}

volumes:
  prometheus:
  grafana:

secrets:
  grafana-admin-password:
    external: true

configs:
  prometheus:
    file: ./prometheus.yml
  alerts:
    file: ./alerts.yml
  datasource:
    file: ./grafana/datasource.yml
  provider:
    file: ./grafana/provider.yml
  dashboard:
    file: ./grafana/dashboard.json
