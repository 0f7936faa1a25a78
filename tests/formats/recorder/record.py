#!/usr/bin/env python3
"""Records what a release stores and sends. See tests/formats/README.md.

Usage, as root: record.py BINARY_DIRECTORY NEW_OUTPUT_DIRECTORY
"""

import contextlib
import hashlib
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import taps
from hosts import ROOT, Host, run, tar_of, wait_for

IMAGE = "localhost:5000/app:1"
# Node certificates last 100 years, so tests can keep starting a daemon on the recorded data root.
# The root CA expires sooner, but the dates of a trust anchor are not checked.
CERTIFICATE_EXPIRY = "876000h"
# The recorder runs itself in new namespaces, with this variable naming the cgroup for the containers.
CGROUP_VARIABLE = "SHOAL_RECORDER_CGROUP"


def build_image() -> bytes:
    """Returns an archive for `docker load`."""
    source = Path(__file__).with_name("app.c")
    run(f"cc -Os -static -nostdlib -fno-stack-protector -s -o {ROOT}/app {source}")
    layer = tar_of({"app": (ROOT / "app").read_bytes()})
    config = {
        "architecture": "amd64",
        "os": "linux",
        "created": "2026-01-01T00:00:00Z",
        "config": {"Entrypoint": ["/app"], "StopSignal": "SIGKILL", "ExposedPorts": {"80/tcp": {}}},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    documents = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return tar_of({"layer.tar": layer, **documents})


def set_raft_options(manager: Host, **options: int) -> None:
    swarm = json.loads(manager.api("/swarm"))
    swarm["Spec"]["Raft"].update(options)
    manager.api(f"/swarm/update?version={swarm['Version']['Index']}", json.dumps(swarm["Spec"]))


def wait_for_nodes(manager: Host, *expected: str) -> None:
    command = "node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'"
    wait_for(f"nodes {expected}", lambda: sorted(manager.docker(command).splitlines()) == list(expected))


def intercept_grpc(recording: taps.Recording, host: Host, peer: Host) -> taps.GrpcProxy:
    rules = f"""table ip recorder {{ chain output {{ type nat hook output priority -100;
        ip daddr {peer.address} tcp dport {taps.SWARM_PORT} mark != {taps.PROXY_MARK} redirect to :{taps.PROXY_PORT}
    }}; }}"""
    with host.entered():
        run("nft -f -", rules.encode())
        return taps.GrpcProxy(recording, host.certificates, peer.certificates, peer.address)


def form_swarm(manager: Host, worker: Host) -> None:
    manager.shoal(f"swarm init --advertise-addr {manager.address} --cert-expiry {CERTIFICATE_EXPIRY}")
    token = manager.shoal("swarm join-token -q worker")
    worker.shoal(f"swarm join --advertise-addr {worker.address} --token {token} {manager.address}:{taps.SWARM_PORT}")


def create_swarm_objects(manager: Host) -> None:
    manager.shoal("secret create --label tier=back key -", b"secret-value\n")
    manager.shoal("config create --template-driver golang settings -", b"config-value\n")
    manager.shoal("config create removed -", b"config-value\n")
    manager.shoal("config rm removed")
    manager.shoal("network create -d overlay --opt encrypted --attachable --subnet 10.50.0.0/24 encrypted")
    manager.shoal("volume create -d san --type mount --group disks --secret password=key shared")
    manager.shoal(f"""service create -d --name web --no-resolve-image --replicas 2 --replicas-max-per-node 1
        --network encrypted --publish 8080:80 --secret key --config settings --mount src=data,dst=/data
        --label tier=front --env TIER=front --limit-memory 64m --generic-resource gpu=1 {IMAGE}""")
    manager.shoal(f"""service create -d --name once --no-resolve-image --mode replicated-job
        --constraint node.hostname=={manager.name} {IMAGE} 0""")
    for service, state, count in [("web", "Running", 2), ("once", "Complete", 1)]:
        wait_for_tasks(manager, service, state, count)


def wait_for_tasks(manager: Host, service: str, state: str, count: int) -> None:
    command = f"service ps {service} --format {{{{.CurrentState}}}}"
    wait_for(f"the tasks of {service}", lambda: manager.docker(command).count(state) == count)


def create_local_objects(host: Host) -> None:
    host.docker("volume create --label tier=back -o type=tmpfs -o device=tmpfs scratch")
    host.docker("network create --subnet 172.30.0.0/24 --ipv6 --subnet fd30::/64 local")
    host.docker("network create --config-only --subnet 172.31.0.0/24 template")
    host.docker(f"""run -d --name standalone --restart always --network local --ip 172.30.0.9 -p 8081:80 -i
        -v scratch:/scratch -v /anonymous --tmpfs /tmp -e TIER=front --log-driver syslog --log-opt env=TIER
        --log-opt syslog-address=udp://127.0.0.1:5140 {IMAGE}""")
    host.docker("exec standalone /app 0")
    host.docker("stats --no-stream standalone")
    host.docker(f"run -d --name exited {IMAGE} 3")
    host.docker("wait exited")
    host.docker(f"run -d -t --name removed {IMAGE}")
    host.docker("stop removed")
    host.docker("rm removed")
    wait_for("the log shipper's cursor", lambda: list(host.directory.glob("data/container/*/shipped")))


def exercise_second_manager(first: Host, second: Host) -> None:
    """Promotes the worker after the log was compacted, so that it receives a snapshot, and forwards calls from it."""
    set_raft_options(first, SnapshotInterval=1, LogEntriesForSlowFollowers=1)
    wait_for("a snapshot", lambda: list(first.directory.glob("data/swarm/raft/raft/snapshot-*")))
    first.shoal(f"node promote {second.name}")
    wait_for_nodes(first, "host1 Ready Leader", "host2 Ready Reachable")
    second.docker(f"run -d --name attached --network encrypted {IMAGE}")
    for command in ["service ls", "node ls", "service logs web", "network verify"]:
        second.shoal(command)
    with contextlib.suppress(subprocess.CalledProcessError):
        second.shoal("service inspect missing")


def record_datagrams(host: Host, proxies: list[taps.GrpcProxy], probes: taps.Recording, found: taps.Recording) -> None:
    """Blocks the data path port, then gRPC. Nodes probe the fallback port, search for managers and hold an election."""
    with host.entered():
        run("nft 'table ip block { chain input { type filter hook input priority 0; udp dport 4789 drop; }; }'")
        wait_for("all six kinds of probe", lambda: len(probes.messages) == 6)
        run("nft delete table ip block")
    for proxy in proxies:
        proxy.partitioned = True
    wait_for("a discovery request and its response", lambda: len(found.messages) == 2)
    for proxy in proxies:
        proxy.partitioned = False


def record_backups(manager: Host, output: Path) -> None:
    (output / "backup-passphrase").write_text("fixture passphrase")
    manager.shoal(f"swarm backup --unencrypted -o {output}/backup")
    manager.shoal(f"swarm backup --passphrase-file {output}/backup-passphrase -o {output}/backup-encrypted")


def record_locked_manager(host: Host, output: Path) -> None:
    host.shoal("swarm leave --force")
    host.shoal(f"swarm init --autolock --advertise-addr {host.address} --cert-expiry {CERTIFICATE_EXPIRY}")
    host.shoal("secret create key -", b"secret-value\n")
    (output / "unlock-key").write_text(host.shoal("swarm unlock-key -q"))
    host.kill()
    host.archive(output / "locked.tar.gz", "data/swarm")


def record(binaries: Path, output: Path, cgroup: str) -> None:
    run("mount -t tmpfs none /run")
    first, second = Host(1, binaries, cgroup), Host(2, binaries, cgroup)
    first.connect(second)
    grpc, keeper, probes, discovery = (taps.Recording() for _ in range(4))
    proxies = [intercept_grpc(grpc, first, second), intercept_grpc(grpc, second, first)]
    with first.entered():
        taps.spawn(taps.capture_datagrams, probes, discovery)
        syslog = socket.socket(type=socket.SOCK_DGRAM)
        syslog.bind(("127.0.0.1", 5140))

    # The first start launches the keeper. The second one connects to it through the proxy.
    first.start()
    first.kill()
    taps.proxy_keeper(keeper, first.directory / "exec/keeper/keeper.sock")
    image = build_image()
    for host in (first, second):
        host.start()
        host.docker("load", image)

    form_swarm(first, second)
    create_swarm_objects(first)
    create_local_objects(first)
    exercise_second_manager(first, second)
    # Later writes stay in the log, so opening the data root has to replay them on top of the snapshot.
    set_raft_options(first, SnapshotInterval=10000)
    record_datagrams(first, proxies, probes, discovery)

    # With one manager, the recorded data root has a quorum on its own.
    wait_for("a leader", lambda: first.shoal(f"node demote {second.name}"))
    wait_for_nodes(first, "host1 Ready Leader", "host2 Ready")
    wait_for("the demoted manager to remove its log", lambda: not (second.directory / "data/swarm/data.key").exists())
    first.shoal("secret create late -", b"late-value\n")
    record_backups(first, output)
    first.kill()
    first.archive(output / "manager.tar.gz", "data", "exec")
    second.archive(output / "worker.tar.gz", "data/swarm")
    for name, recording in {"grpc": grpc, "keeper": keeper, "probes": probes, "discovery": discovery}.items():
        recording.save(output / f"{name}.hex.gz")
    record_locked_manager(second, output)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binaries, output = (Path(argument).resolve() for argument in sys.argv[1:])
    if cgroup := os.environ.get(CGROUP_VARIABLE):
        record(binaries, output, cgroup)
        return
    output.mkdir()
    # The kernel removes all processes, mounts and interfaces with these namespaces. Only the cgroups remain.
    cgroup = f"shoal-recorder-{os.getpid()}"
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    try:
        subprocess.run(
            [*unshare, sys.executable, "-B", *sys.argv], env={**os.environ, CGROUP_VARIABLE: cgroup}, check=True
        )
    finally:
        hierarchies = Path("/sys/fs/cgroup")
        for root in [hierarchies / cgroup, *hierarchies.glob(f"*/{cgroup}")]:
            for directory, _, _ in os.walk(root, topdown=False):
                os.rmdir(directory)


if __name__ == "__main__":
    main()
