#!/usr/bin/env bash
# Fills a directory with what images/Dockerfile needs: a Debian root file system, Gitea and MongoDB.
set -euo pipefail
out=${1:?usage: tests/applications/fetch.sh DIRECTORY}
packages=(git gunicorn mariadb-server nginx-light php-fpm php-mysql php-xml prometheus prometheus-pushgateway
    python3-celery python3-django python3-pymongo python3-redis redis-server wordpress)

mkdir -p "$out/context"
if [ ! -e "$out/debian.tar" ]; then
    command -v mmdebstrap >/dev/null || DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends mmdebstrap
    # shellcheck disable=SC2016 # mmdebstrap gives the hook its argument.
    mmdebstrap --quiet --variant=essential --format=tar --include="${packages[*]}" \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
        --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='chroot "$1" rm -r /usr/share/javascript /usr/bin/promtool /var/lib/mysql' bookworm "$out/debian.part"
    mv "$out/debian.part" "$out/debian.tar"
fi
for program in gitea mongodb; do
    [ ! -e "$out/context/$program" ] || continue
    prefix=$(realpath "$out")/conda-$program
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$program"
    # Only the server and the libraries that it loads from the prefix.
    server=$prefix/bin/${program/mongodb/mongod}
    mkdir -p "$out/$program.part"/{bin,lib}
    cp "$server" "$out/$program.part/bin/"
    ldd "$server" | awk -v prefix="$prefix" 'index($3, prefix) == 1 { print $3 }' | xargs -r cp -t "$out/$program.part/lib"
    mv "$out/$program.part" "$out/context/$program"
    rm -rf "$prefix"
done
