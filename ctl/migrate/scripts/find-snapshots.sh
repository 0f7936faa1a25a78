# shellcheck shell=sh
# Finds the writable layers of containers in containerd's image store, whose paths Docker's API does not report.
#
# Input: ADDRESS is containerd's socket, or empty if dockerd does not name it. NAMESPACE is that of Docker's containers,
# and CONTAINERS has full IDs, separated by spaces.
# Output: the line "ID DIRECTORY" for each container whose layer was found.

command -v ctr >/dev/null || exit 0
if [ -z "$ADDRESS" ]; then
    ADDRESS=/run/docker/containerd/containerd.sock
    [ -S "$ADDRESS" ] || ADDRESS=/run/containerd/containerd.sock
fi
for id in $CONTAINERS; do
    # This only prints a mount command.
    ctr --address "$ADDRESS" --namespace "$NAMESPACE" snapshots --snapshotter overlayfs mounts /mnt "$id" |
        sed -n "s/.*upperdir=\([^,]*\).*/$id \1/p"
done
