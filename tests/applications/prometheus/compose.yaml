services:
  prometheus:
    image: prometheus
    container_name: prometheus
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
    ports:
      - 9090:9090
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - data:/prometheus

  pushgateway:
    image: pushgateway
    restart: unless-stopped
    ports:
      - 9091:9091

volumes:
  data:
