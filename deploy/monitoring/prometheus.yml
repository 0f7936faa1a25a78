# Scrapes every node of the swarm. Each daemon must serve metrics on port 9323 of its node's address.
global:
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: shoal
    scrape_interval: 15s
    # While the swarm has no quorum, the request fails and Prometheus keeps the nodes that it knows.
    dockerswarm_sd_configs:
      - host: unix:///var/run/docker.sock
        role: nodes
        port: 9323
        refresh_interval: 30s
    relabel_configs:
      # `instance` remains the address, because two nodes can have the same hostname.
      - source_labels: [__meta_dockerswarm_node_hostname]
        target_label: hostname
