# shellcheck shell=sh
# Finds the kinds of package that the host can install. A host that has Shoal keeps the format of that installation.
#
# Input: none.
# Output: the architecture, and then one format on each line, the best first.

uname -m
if [ ! -e /usr/local/bin/shoald ]; then
    if [ -e /etc/debian_version ]; then echo deb; elif command -v rpm2archive >/dev/null; then echo rpm; fi
fi
[ -e /usr/bin/shoald ] || echo tar.gz
