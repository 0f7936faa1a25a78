#!/bin/sh
# Usage: nsupdate.sh SERVER NAME KEY_FILE
# Replaces the A and AAAA records of NAME with the addresses of the serving nodes, in one update (RFC 2136).
set -eu
server=$1 name=$2 key=$3

{
    echo "server $server"
    echo "update delete $name A"
    echo "update delete $name AAAA"
    for address in $SHOAL_SERVING_ADDRESSES; do
        case $address in
        *:*) echo "update add $name 30 AAAA $address" ;;
        *) echo "update add $name 30 A $address" ;;
        esac
    done
    echo send
} | nsupdate -k "$key"
