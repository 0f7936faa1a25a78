# deploy/package.sh stages the files and defines the shoal_ macros. The scriptlets do what those in debian/ do.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: shoal
Version: %{shoal_version}
Release: %{shoal_release}
Summary: Container orchestrator and engine that speaks the Docker Engine API
License: Apache-2.0 AND MIT
Requires(post): /usr/sbin/groupadd, /usr/bin/systemctl
Recommends: ca-certificates, git, restic

%description
Shoal runs services on 1 to 1,000 hosts, with load balancing, service
discovery, rolling updates and secrets. It replaces Docker Swarm, and has its
own container runtime.

%install
cp -rl "%{shoal_files}" "%{buildroot}/usr"
install -D -m 644 -t "%{buildroot}/usr/share/shoal" "%{_sourcedir}/deploy/package/daemon.json"
install -D -m 644 -t "%{buildroot}/usr/share/licenses/shoal" "%{_sourcedir}/LICENSE"

%files
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man?/*
/usr/share/shoal
/usr/share/zsh/site-functions/*
%license /usr/share/licenses/shoal

%post
getent group docker >/dev/null || groupadd --system docker
# The package does not own the settings. rpm would rename them on removal, and they say where the data is.
[ -e /etc/shoal/daemon.json ] || { mkdir -p /etc/shoal && cp /usr/share/shoal/daemon.json /etc/shoal; }
# The argument is the number of installed versions after this step: 1 at first, 2 in an upgrade and 0 on removal.
if [ "$1" = 1 ]; then
    systemctl --quiet enable shoald.socket shoald.service
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    systemctl restart shoald.service || echo "shoald did not start; run 'shoal doctor'" >&2
fi

%preun
set -e
if [ "$1" = 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl stop shoal-containers.service
        systemctl stop shoald.socket shoald.service
    fi
    shoald cleanup
    systemctl --quiet disable shoald.socket shoald.service
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
