x-app: &app
  build: app
  restart: unless-stopped
  volumes:
    - uploads:/uploads
  depends_on:
    redis:
      condition: service_healthy

services:
  web:
    <<: *app
    command: gunicorn --bind 0.0.0.0:8000 archive:application
    ports:
      - 8000:8000
    deploy:
      replicas: 2

  worker:
    <<: *app
    command: python3 -m celery --app archive worker --pool solo

  redis:
    image: redis
    restart: unless-stopped
    healthcheck:
      test: [CMD, redis-cli, -h, redis, ping]
      interval: 2s

volumes:
  uploads:
