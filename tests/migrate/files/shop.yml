# Without IPVS, Docker has neither virtual addresses nor a routing mesh, so the services use DNS and host ports.
version: "3.8"

x-base: &base
  image: app:1
  deploy: {endpoint_mode: dnsrr, restart_policy: {delay: 1s}}

services:
  db:
    <<: *base
    command: [database]
    stop_signal: SIGINT
    secrets: [password]
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, db:/data]
    ports: [{target: 5432, published: 5432, mode: host}]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 2s, start_period: 60s}
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.disk == ssd]}
  # Only its volume says on which host it must run.
  redis:
    <<: *base
    # Debian's redis-check-rdb is the server under another name.
    command: [sh, -c, "ln -s /usr/bin/redis-check-rdb /redis-server; exec /redis-server --protected-mode no --dir /data --appendonly yes"]
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, redis:/data]
    ports: [{target: 6379, published: 6379, mode: host}]
  pgbench:
    <<: *base
    init: true
    command: [sh, -c, "export PGPASSWORD=$$(cat /run/secrets/password); while :; do pgbench -n -h db -U postgres -R 50 -T 3600 postgres; sleep 1; done"]
    secrets: [password]
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro]

secrets:
  password: {external: true}

volumes:
  db:
  redis:
