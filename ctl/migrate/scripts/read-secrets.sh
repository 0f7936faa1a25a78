# shellcheck shell=sh
# Reads the secrets that a container has mounted as the files 0, 1 and so on.
#
# Input: READER_PID is the container's process, and LAST_FILE is the highest number.
# Output: each value in Base64, on a line of its own.

for file in $(seq 0 "$LAST_FILE"); do
    base64 -w0 "/proc/$READER_PID/root/run/secrets/$file"
    echo
done
