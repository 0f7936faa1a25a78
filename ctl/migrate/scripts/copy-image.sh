# shellcheck shell=sh
# Copies an image from the host's Docker to its Shoal.
#
# Input: DOCKER_CLIENT and SHOAL_CLIENT are the commands that reach the two daemons, and IMAGE is Docker's ID of the
# image.
# Output: that of `shoal load`, which ends with Shoal's ID of the image.

$DOCKER_CLIENT save -- "$IMAGE" | $SHOAL_CLIENT load --quiet
