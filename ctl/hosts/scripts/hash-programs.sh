# shellcheck shell=sh
# Hashes the installed programs and units, and those of an unpacked package.
#
# Input: INSTALL_PREFIX is /usr or /usr/local, and DIRECTORY is the path that receive-package.sh has printed.
# Output: one line for each of the two, or nothing if Shoal is not installed under that prefix.

[ -e "$INSTALL_PREFIX/bin/shoald" ] || exit 0
# The unpacked `bin` is a link into the package's own prefix.
unpacked=$(dirname "$(readlink -f "$DIRECTORY/bin")")
cd "$unpacked" || exit
for prefix in "$INSTALL_PREFIX" "$unpacked"; do
    for file in bin/shoal bin/shoald bin/shoal-runtime lib/systemd/system/*; do
        [ ! -e "$prefix/$file" ] || cat "$prefix/$file"
    done | sha256sum
done
