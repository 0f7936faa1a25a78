"""Two test hosts: network namespaces joined by a veth pair, with no route out."""

import contextlib
import ctypes
import io
import os
import shlex
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

# Stored records hold absolute paths below this directory. It is on a private tmpfs.
ROOT = Path("/run/shoal")
CLONE_NEWNET = 0x40000000


def run(command: str, stdin: bytes = b"") -> str:
    """Runs a command line without a shell and returns its standard output."""
    output = subprocess.run(shlex.split(command), input=stdin, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    return output.decode().strip()


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        with contextlib.suppress(subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting for {what}")


class Host:
    """A network namespace with one daemon."""

    def __init__(self, number: int, binaries: Path, cgroup: str) -> None:
        self.name, self.address = f"host{number}", f"10.99.0.{number}"
        self.binaries, self.cgroup = binaries, f"/{cgroup}/{number}"
        self.directory = ROOT / str(number)
        self.certificates = self.directory / "data/swarm/certificates"
        self.socket = self.directory / "daemon.sock"
        self.directory.mkdir(parents=True)
        run(f"ip netns add {self.name}")

    def connect(self, peer: "Host") -> None:
        run(f"ip -n {self.name} link add eth0 type veth peer name eth0 netns {peer.name}")
        for host in (self, peer):
            run(f"ip -n {host.name} address add {host.address}/24 dev eth0")
            run(f"ip -n {host.name} link set eth0 up")
            run(f"ip -n {host.name} link set lo up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Moves the calling thread into this host's network namespace."""
        with open("/proc/thread-self/ns/net") as previous, open(f"/run/netns/{self.name}") as own:
            set_namespace(own.fileno())
            try:
                yield
            finally:
                set_namespace(previous.fileno())

    def start(self) -> None:
        command = f"""
            unshare --uts sh -c 'echo {self.name} > /proc/sys/kernel/hostname && exec "$@"' - {self.binaries}/shoald
            --data-root={self.directory}/data --exec-root={self.directory}/exec --pidfile={self.directory}/daemon.pid
            --host=unix://{self.socket} --config-file=/dev/null --cgroup-parent={self.cgroup} --log-level=warn
            --label=rack=a --node-generic-resource=gpu=GPU-1"""
        with self.entered():
            self.daemon = subprocess.Popen(shlex.split(command))
        wait_for(f"the daemon of {self.name}", lambda: self.api("/_ping"))

    def kill(self) -> None:
        self.daemon.kill()
        self.daemon.wait()

    def shoal(self, arguments: str, stdin: bytes = b"") -> str:
        return run(f"{self.binaries}/shoal -H unix://{self.socket} {arguments}", stdin)

    def docker(self, arguments: str, stdin: bytes = b"") -> str:
        return run(f"docker -H unix://{self.socket} {arguments}", stdin)

    def api(self, path: str, body: str = "") -> str:
        post = "--json @-" if body else ""
        return run(f"curl -fs --noproxy '*' --unix-socket {self.socket} {post} http://localhost{path}", body.encode())

    def archive(self, destination: Path, *directories: str) -> None:
        """Archives the stored files, without sockets, FIFOs and the content of mounts."""
        mounts = {line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()}

        def keep(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
            is_mounted = str((self.directory / entry.name).parent) in mounts
            is_mounted_file = entry.isfile() and str(self.directory / entry.name) in mounts
            return None if entry.isdev() or is_mounted or is_mounted_file else entry

        with tarfile.open(destination, "w:gz", format=tarfile.GNU_FORMAT) as archive:
            for directory in directories:
                archive.add(self.directory / directory, directory, filter=keep)


def set_namespace(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def tar_of(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
