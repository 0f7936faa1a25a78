# The target of load.py. The example's API would fail while the database's host reboots.
name: shop

services:
  static:
    image: shop-base
    build: base
    # httpd forks for each request. Like any good server, this finishes the open requests before it exits.
    command:
      - sh
      - -c
      - |
        trap 'kill $$!; for _ in $$(seq 30); do pidof httpd >/dev/null || break; sleep 0.1; done; exit' TERM
        httpd -f -h /www &
        wait
    ports: ["8080:80"]
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1/"]
      start_period: 60s
      start_interval: 1s
    deploy:
      replicas: 2
      labels:
        shoal.route: http://static.test:80
