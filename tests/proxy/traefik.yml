# The part of the stack that the override file replaces.
services:
  traefik:
    image: 10.98.0.100:5000/busybox:1
    command:
      - /tools/traefik
      - --global.checkNewVersion=false
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.refreshSeconds=1
      - --providers.file.filename=/dynamic.yml
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.asDefault=true
      - --entrypoints.websecure.http.tls=true
      - --entrypoints.websecure.http.middlewares=everywhere@file
    labels: {shoal.api: read-only}
    configs: [{source: dynamic, target: /dynamic.yml}]
    volumes: ["${TOOLS}:/tools:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
    ports:
      - {target: 80, published: 80, mode: host}
      - {target: 443, published: 443, mode: host}
    deploy:
      placement: {constraints: [node.hostname == host1]}

configs:
  dynamic: {file: dynamic.yml}
