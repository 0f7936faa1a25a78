# The target of load.py. The example's API would fail while the database's host reboots.
name: shop

services:
  static:
    image: shop-base
    build: base
    command: [python3, /bin/serve.py]
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
    ports: ["8080:80"]
    healthcheck:
      test: [CMD, wget, -qO-, "http://127.0.0.1/"]
      start_period: 60s
      start_interval: 1s
    deploy:
      replicas: 2
      labels:
        shoal.route: http://static.test:80
