# shellcheck shell=sh
# Holds the host's migration lock until stdin ends. It waits a few seconds for the lock, which the session of a client
# that was just killed may still have.
#
# Input: stdin, which only has to stay open.
# Output: the first line is "locked", or "busy" if another migration has the lock.

flock -w 5 -E 0 /run/shoal-migrate.lock sh -c 'echo locked; exec cat'
echo busy
