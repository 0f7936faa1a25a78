#!/bin/sh
# Serves a page that names the task, its node and the image's version, and a 64 KiB file. Logs each request.
mkdir -p /www
echo "$(hostname) on $NODE, version $VERSION" >/www/index.html
head -c 65536 /dev/urandom >/www/catalog
exec httpd -f -v -p 80 -h /www 2>&1
