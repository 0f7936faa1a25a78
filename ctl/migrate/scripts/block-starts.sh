# shellcheck shell=sh
# Keeps dockerd from starting some containers. Before each start, it creates the directory `mounts` in the container's
# own directory, and it gives up if a file is in the way. It follows the link, so its error names the reason. A
# container that runs is not disturbed. allow-starts.sh undoes this.
#
# Input: DOCKER_ROOT is Docker's data root, and CONTAINERS has full IDs, separated by spaces.
# Output: none.

for id in $CONTAINERS; do
    cd "$DOCKER_ROOT/containers/$id" || exit
    [ ! -L mounts ] || continue
    echo 'This container has moved to Shoal. To start it in Docker, run: shoal migrate revert' >moved-to-shoal
    # A container with a shareable IPC namespace has a mount here, and its own mount of the same memory.
    umount -l mounts/shm 2>/dev/null || true
    rm -rf --one-file-system mounts
    ln -sT moved-to-shoal mounts
    sync .
done
