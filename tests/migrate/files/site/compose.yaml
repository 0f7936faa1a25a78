services:
  web:
    image: app:1
    init: true
    command: [httpd, -f, -h, /data]
    restart: always
    ports: ["8080:80"]
    networks: [default, proxy]
    volumes: [pages:/data]

networks:
  proxy:
    external: true

volumes:
  pages:
