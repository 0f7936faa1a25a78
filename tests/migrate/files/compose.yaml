name: blog

services:
  store:
    image: app:1
    command: [count, store]
    restart: unless-stopped
    volumes: [/usr:/usr:ro, /lib:/lib:ro, /lib64:/lib64:ro, /srv:/witness, store:/data]
  front:
    image: app:1
    init: true
    command: [nc, -ll, -p, "80", -e, nc, store, "80"]
    restart: always
    depends_on: [store]
    ports: ["8080:80"]

volumes:
  store:
