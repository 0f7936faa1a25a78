services:
  web:
    image: web:${TAG:-1}
    hostname: "{{.Node.Hostname}}"
    environment:
      SLOT: "{{.Task.Slot}}"
    ports:
      - "8080:80"
    deploy:
      replicas: 6
      update_config:
        order: start-first
        monitor: 2s
  client:
    image: 10.98.0.100:5000/busybox:1
    command: sh -c 'while sleep 1; do wget -q -O - http://web/; done'
