# shellcheck shell=sh
# Installs the package that receive-package.sh has unpacked. A lost connection must not interrupt that, so this script
# renames the directory, which the other one would remove, and keeps the installer's output in a file.
#
# Input: DIRECTORY is the path that receive-package.sh has printed, and FORMAT is deb, rpm or tar.gz.
# Output: nothing. After a failure, stderr has the end of the installer's output.

mv "$DIRECTORY" "$DIRECTORY.install"
trap 'rm -rf "$DIRECTORY.install"' EXIT
cd "$DIRECTORY.install" || exit
# dpkg exits with 2 while another installation has its lock, as is usual after a cloud host's first boot.
with_dpkg() {
    for _ in $(seq 60); do
        DEBIAN_FRONTEND=noninteractive dpkg --force-confold -i package && return
        [ $? = 2 ] || return 1
        sleep 2
    done
    return 1
}
case $FORMAT in
deb) with_dpkg ;;
rpm) rpm -U --force package ;;
*) sh files/install.sh ;;
esac >log 2>&1 </dev/null || { tail -n 20 log >&2; exit 1; }
