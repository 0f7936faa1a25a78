# shellcheck shell=sh
# Reports how the user becomes root, and then keeps the SSH control master open. Unlike the other scripts, it runs as
# the user who logs in. With -k, sudo ignores a password that it has cached.
#
# Input: the script ends when stdin does.
# Output: "shoal-login WAY USER CLIENT_ADDRESS CLIENT_PORT HOST_ADDRESS HOST_PORT". WAY is root, none, sudo, password, or
# terminal if sudo works only in one.

if [ "$(id -u)" = 0 ]; then way=root
elif ! command -v sudo >/dev/null; then way=none
elif sudo -k -n sh -c : 2>/dev/null; then way=sudo
elif LC_ALL=C sudo -k -n sh -c : 2>&1 | grep -q 'must have a tty'; then way=terminal
else way=password
fi
echo "shoal-login $way $(id -un) $SSH_CONNECTION"
exec cat
