version: "3.8"

services:
  traefik:
    image: app:1
    command: [traefik, --entrypoints.web.address=:80, --providers.swarm.exposedbydefault=false, --providers.swarm.refreshseconds=2]
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, /var/run/docker.sock:/var/run/docker.sock:ro]
    ports: [{target: 80, published: 80, mode: host}]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.hostname == host1]}
  web:
    image: app:1
    init: true
    command: [httpd, -f, -h, /www]
    configs: [{source: page, target: /www/config}]
    secrets: [{source: password, target: /www/secret}]
    deploy:
      endpoint_mode: dnsrr
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.web.rule: Host(`web.test`)
        traefik.http.services.web.loadbalancer.server.port: 80
  agent:
    image: app:1
    command: [count, agent]
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, /srv:/witness, agent:/data]
    deploy: {endpoint_mode: dnsrr, mode: global}

configs:
  page: {file: page.txt}

secrets:
  password: {external: true}

volumes:
  agent:
