#!/bin/sh
# The program of every service in the comparison with Compose; see README.md. Mounts are below /m, and /own is a
# directory of the container's own files.

# Prints the places to write to. An engine may divide a mount into several, so only the outermost ones count.
places() {
    echo /own
    cut -d' ' -f2 /proc/mounts | grep '^/m/[^/]*$' | sort -u | while read -r mount; do
        echo "$mount"
        [ ! -d "$mount/sub" ] || echo "$mount/sub"
    done
}

# Prints each line of each file after the file's path.
list() { find /m /own -type f -exec grep -H '' {} +; }

# Usage: write NAME MARK. Overwrites NAME in every directory. With a.txt, also overwrites the mounted files.
write() {
    for place in $(places); do
        if [ -d "$place" ]; then
            file=$place/$1
        elif [ "$1" = a.txt ]; then
            file=$place
        else
            continue
        fi
        { echo "service wrote $2 to $place" >"$file"; } 2>/dev/null || echo "cannot write $file"
    done
}

case $1 in
serve)
    trap 'exit 0' TERM USR2
    trap 'exit 1' USR1
    sleep 1d &
    wait
    ;;
job) # MARK EXIT_CODE
    echo "run $(cat /proc/sys/kernel/random/uuid)"
    list
    write job.txt "$2"
    exit "$3"
    ;;
once) # NAME MARK EXIT_CODE
    list
    write "$2" "$3"
    exit "$4"
    ;;
write) write "$2" "$3" ;;
remove) # NAME
    for place in $(places); do
        rm -f "$place/$2" 2>/dev/null || true
    done
    ;;
crash) kill -USR1 1 ;;
quit) kill -USR2 1 ;;
ready)
    # A slow health check: the first probe fails.
    [ -e /tmp/probed ] && exit 0
    touch /tmp/probed
    exit 1
    ;;
esac
