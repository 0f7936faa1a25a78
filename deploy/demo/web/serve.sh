#!/bin/sh
# Answers HTTP requests with the container's host name, its task slot and the image's version.
echo "$(hostname) ${SLOT:--} $WEB_VERSION" >/www/index.html
trap 'exit 0' TERM
httpd -f -p 80 -h /www &
wait
