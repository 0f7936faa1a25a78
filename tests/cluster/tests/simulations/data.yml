# shoal simulate --nodes 4 --managers 3 --label rack=a,b,c,d --label role=web:2,db:2 --kill-by node.labels.rack data.yml
services:
  web:
    image: example/web
    deploy:
      replicas: 4
      placement: {constraints: [node.labels.role == web]}
  db:
    image: example/db
    volumes: ['rows:/data']
    deploy:
      placement: {constraints: [node.labels.role == db]}
volumes:
  rows:
