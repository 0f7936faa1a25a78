#!/usr/bin/env bash
# Builds target/debian/shoal_VERSION_ARCH.deb, and target/debian/shoal_VERSION_ARCH.tar.gz for other distributions.
# Usage: deploy/package.sh [DIRECTORY]
# With a directory, packages the three programs in it instead of building them. Needs dpkg-dev, but not root.
set -euo pipefail
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
umask 022

command -v dpkg-shlibdeps >/dev/null || {
    echo "dpkg-shlibdeps is missing; install the package dpkg-dev" >&2
    exit 1
}
tools=$PWD/target/cargo-deb-3.8.0
[ -x "$tools/bin/cargo-deb" ] || cargo install --locked --debug --root "$tools" cargo-deb@3.8.0
if [ -z "$programs" ]; then
    cargo build --release --locked
    programs=target/release
fi

# The files that both formats install, relative to their prefix.
stage=target/package
root=$stage/root
rm -rf $stage
mkdir -p $root/share/{doc/shoal,man/man{1,8},bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
install -D --strip -t $root/bin "$programs"/{shoald,shoal,shoal-runtime}
install -D -m 644 -t $root/lib/systemd/system deploy/package/systemd/*
$root/bin/shoal man $root/share/man/man1
$root/bin/shoald man $root/share/man/man8
install -m 644 deploy/package/shoal-runtime.8 $root/share/man/man8
gzip -9n $root/share/man/man?/*
$root/bin/shoal completion bash >$root/share/bash-completion/completions/shoal
$root/bin/shoal completion zsh >$root/share/zsh/vendor-completions/_shoal
$root/bin/shoal completion fish >$root/share/fish/vendor_completions.d/shoal.fish

version=$(cargo pkgid --package shoald | sed 's/.*[@#]//')
name=shoal_${version}_$(dpkg --print-architecture)
maintainer=$(sed -n 's/^maintainer = "\(.*\)"/\1/p' node/Cargo.toml)
# Debian requires a changelog.
printf 'shoal (%s) stable; urgency=medium\n\n  * Release %s.\n\n -- %s  %s\n' \
    "$version" "$version" "$maintainer" "$(date -R)" | gzip -9n >$root/share/doc/shoal/changelog.gz
mkdir -p target/debian
"$tools/bin/cargo-deb" deb --package shoald --no-build --no-strip --deb-revision '' \
    --compress-type gz --compress-system --output "target/debian/$name.deb"

tarball=$stage/$name
cp -r $root "$tarball"
cp LICENSE deploy/package/{daemon.json,install.sh} "$tarball"
rm -r "$tarball"/share/doc
mv "$tarball"/share/zsh/{vendor-completions,site-functions}
sed -i 's|/usr/bin/shoal|/usr/local/bin/shoal|g' "$tarball"/lib/systemd/system/*
tar --owner=0 --group=0 -C $stage -czf "target/debian/$name.tar.gz" "$name"
echo "target/debian/$name.tar.gz"
