# shellcheck shell=sh
# Reads a daemon's settings.
#
# Input: SETTINGS_FILE is the path of a daemon.json.
# Output: its JSON without the comment lines, or nothing if the file is missing.

grep -v '^ *//' "$SETTINGS_FILE" 2>/dev/null || true
