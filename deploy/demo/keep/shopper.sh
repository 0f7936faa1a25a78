#!/bin/sh
# Sends between 1 and 6 requests a second to the web service's virtual IP, and one to its published port. The rate rises
# and falls once a minute, so that the graphs move.
while sleep 1; do
    second=$(($(date +%s) % 60))
    for _ in $(seq $((1 + (second < 30 ? second : 60 - second) / 6))); do
        timeout 2 wget -q -O /dev/null http://web/catalog
    done
    timeout 2 wget -q -O - http://10.98.0.1:8080/
done
