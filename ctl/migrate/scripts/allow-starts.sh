# shellcheck shell=sh
# Undoes block-starts.sh, if that has run.
#
# Input: DOCKER_ROOT is Docker's data root, and CONTAINERS has full IDs, separated by spaces.
# Output: none.

for id in $CONTAINERS; do
    cd "$DOCKER_ROOT/containers/$id" || exit
    [ ! -L mounts ] || rm mounts
    rm -f moved-to-shoal
    sync .
done
