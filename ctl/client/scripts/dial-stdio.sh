# shellcheck shell=sh
# Relays an API connection to the host's shoald. A host without `shoal` can relay with `docker`, which must then use
# shoald's socket instead of its own default.
#
# Input: $1 is the daemon's address, or empty for the default. The requests arrive on stdin.
# Output: the daemon's responses.
#
# The login shell must get this script as one line. Its lines are joined with semicolons, so each is a whole command.

if command -v shoal >/dev/null; then exec shoal ${1:+--host "$1"} system dial-stdio
else exec docker --host "${1:-unix:///var/run/shoal.sock}" system dial-stdio
fi
