#!/usr/bin/env bash
# Creates and pushes the two images of the comparison with Compose: REGISTRY/app, and REGISTRY/app-with-volume, which
# has a VOLUME. Usage: compose-images.sh REGISTRY
set -euo pipefail
registry=$1
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

mkdir -p "$root"/{bin,tmp,own,m/anonymous,m/image}
cp /bin/busybox "$root/bin"
for applet in cat cut false find grep rm sh sleep sort touch; do
    ln -s busybox "$root/bin/$applet"
done
install "$(dirname "$0")/compose-app.sh" "$root/bin/app"
echo "from the image" | tee "$root/m/anonymous/image.txt" >"$root/m/image/image.txt"

tar -C "$root" -c . | docker import --change 'ENV PATH=/bin' - "$registry/app"
tar -C "$root" -c . | docker import --change 'ENV PATH=/bin' --change 'VOLUME /m/image' - "$registry/app-with-volume"
docker push "$registry/app"
docker push "$registry/app-with-volume"
