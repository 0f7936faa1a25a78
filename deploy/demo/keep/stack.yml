# The stack of `deploy/demo.sh --keep`. Every image except api is busybox, so those tasks have a shell.
x-service: &service
  image: 10.98.0.100:5000/busybox:1
  init: true
  logging:
    driver: json-file
    options: {max-size: 1m, max-file: "2"}

services:
  web:
    <<: *service
    image: 10.98.0.100:5000/web:1
    command: sh /web.sh
    hostname: "web-{{.Task.Slot}}"
    environment:
      NODE: "{{.Node.Hostname}}"
    configs: [{source: web, target: /web.sh}]
    networks: [front]
    ports: ["8080:80"]
    deploy:
      replicas: 4
      labels: {shoal.route: "shop.localhost:80"}
      update_config: {order: start-first, delay: 2s, monitor: 2s}
      resources:
        reservations: {cpus: "0.1", memory: 16M}
        limits: {cpus: "0.5", memory: 64M}

  # Runs api.c. It grows under load and sleeps without it, and each update starts as a canary.
  api:
    <<: *service
    image: 10.98.0.100:5000/api:1
    networks: [front]
    deploy:
      labels:
        shoal.route: "api.localhost:80"
        shoal.canary: 10%
        shoal.autoscale: 0-6
        shoal.autoscale.requests: "5"
        shoal.autoscale.idle: 30s
      update_config: {order: start-first, monitor: 2s}

  shopper:
    <<: *service
    command: sh /shopper.sh
    configs: [{source: shopper, target: /shopper.sh}]
    networks: [front, back]
    deploy:
      replicas: 2

  # Counts orders in a local volume, so it does not survive the loss of its host.
  db:
    <<: *service
    command:
      - sh
      - -c
      - |
        orders=$$(cat /data/orders 2>/dev/null || echo 0)
        httpd -p 80 -h /data
        while echo $$orders >/data/orders && sleep 3; do
          orders=$$((orders + 1))
          echo "stored order $$orders"
        done
    secrets: [db-password]
    volumes: ["data:/data"]
    networks: [back]
    deploy:
      labels: {shoal.wait-for-volumes: always}
      placement:
        constraints: [node.labels.storage == ssd]

  monitor:
    <<: *service
    command: sh -c 'while uptime; do sleep 10; done'
    networks: [back]
    deploy:
      mode: global

  report:
    <<: *service
    # The first run can be due before the database has started.
    command:
      - sh
      - -c
      - |
        for attempt in $$(seq 10); do
          orders=$$(timeout 5 wget -q -O - http://db/orders) && exec echo "$$orders orders so far"
          sleep 3
        done
        exit 1
    networks: [back]
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}
      labels:
        shoal.schedule: "* * * * *"

networks:
  front:
  back:

volumes:
  data:

secrets:
  db-password:
    external: true

configs:
  web:
    file: web.sh
  shopper:
    file: shopper.sh
