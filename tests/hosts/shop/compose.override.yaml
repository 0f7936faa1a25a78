# Replaces the images from Docker Hub with busybox and the host's programs.
x-programs: &programs ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
x-app: &app
  build: {args: {BASE: base}}
  volumes: *programs
x-base: &base
  image: shop-base
  build: base

services:
  api: *app
  worker: *app
  nightly: *app
  redis:
    <<: *base
    volumes: *programs
    # Debian's redis-check-rdb is the server under another name.
    command: [sh, -c, "ln -s /usr/bin/redis-check-rdb /redis-server; exec /redis-server --protected-mode no"]
  db:
    <<: *base
    volumes: *programs
    environment: {PGDATA: /var/lib/postgresql/data}
    stop_signal: SIGINT
    command:
      - sh
      - -ec
      - |
        bin=/usr/lib/postgresql/15/bin
        if [ ! -e $$PGDATA/PG_VERSION ]; then
          chown guest $$PGDATA
          su guest -c "$$bin/initdb -U postgres --pwfile $$POSTGRES_PASSWORD_FILE --no-sync --wal-segsize=1"
          echo host all all all password >>$$PGDATA/pg_hba.conf
        fi
        exec start-stop-daemon -S -c guest -x $$bin/postgres -- -h '*' -c unix_socket_directories= -c shared_buffers=4MB
