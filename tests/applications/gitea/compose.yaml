networks:
  gitea:
    external: false

services:
  server:
    image: gitea
    container_name: gitea
    restart: always
    networks:
      - gitea
    volumes:
      - ./gitea:/data
      - /etc/localtime:/etc/localtime:ro
    ports:
      - "3000:3000"
