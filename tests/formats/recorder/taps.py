"""Records the traffic of running daemons: gRPC calls, keeper frames and datagrams."""

import contextlib
import gzip
import select
import socket
import ssl
import struct
import threading
from collections.abc import Callable
from pathlib import Path

import hpack  # type: ignore[import-not-found, import-untyped, unused-ignore]

SWARM_PORT = 2377
PROXY_PORT = 12377
# The proxy sets this mark on its own connections so that they are not redirected to it again.
PROXY_MARK = 0x5A000000


class Recording:
    """Keeps the first message of each shape, so that heartbeats and retries do not fill the fixture."""

    def __init__(self) -> None:
        self.messages: dict[tuple[str, object], bytes] = {}

    def add(self, label: str, shape: object, message: bytes) -> None:
        self.messages.setdefault((label, shape), message)

    def save(self, path: Path) -> None:
        by_label = sorted(self.messages.copy().items(), key=lambda item: item[0][0])
        text = "".join(f"{label} {message.hex()}\n" for (label, _), message in by_label)
        path.write_bytes(gzip.compress(text.encode(), mtime=0))


def spawn(work: Callable[..., None], *arguments: object) -> None:
    """Runs `work` in a thread, which inherits the caller's network namespace. A closed connection ends it quietly."""

    def run() -> None:
        with contextlib.suppress(OSError):
            work(*arguments)

    threading.Thread(target=run, daemon=True).start()


def serve(listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
    while True:
        spawn(handle, listener.accept()[0])


class GrpcParser:
    """Extracts the gRPC messages from one direction of an HTTP/2 connection."""

    PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    DATA, HEADERS = 0, 1

    def __init__(self, recording: Recording, direction: str, methods: dict[int, str]) -> None:
        self.recording, self.direction, self.methods = recording, direction, methods
        self.headers = hpack.Decoder()
        self.pending = b""
        self.streams: dict[int, bytes] = {}

    def feed(self, data: bytes) -> None:
        self.pending = (self.pending + data).removeprefix(self.PREFACE)
        while len(self.pending) >= (end := 9 + int.from_bytes(self.pending[:3])):
            kind, stream, payload = self.pending[3], int.from_bytes(self.pending[5:9]), self.pending[9:end]
            self.pending = self.pending[end:]
            if kind == self.HEADERS and self.direction == "request":
                self.methods[stream] = dict(self.headers.decode(payload, raw=True))[b":path"].decode()
            elif kind == self.DATA:
                self.streams[stream] = self.take_messages(self.methods[stream], self.streams.get(stream, b"") + payload)

    def take_messages(self, method: str, data: bytes) -> bytes:
        while len(data) >= (end := 5 + int.from_bytes(data[1:5])):
            message = gzip.decompress(data[5:end]) if data[0] else data[5:end]
            # The first byte selects the oneof field. In a short Raft batch, the fourth is the message type.
            raft_type = message[3:4] if method.endswith("/Deliver") else b""
            size = len(message) if method.endswith("/Call") else len(message).bit_length()
            self.recording.add(f"{method} {self.direction}", (message[:1], raft_type, size), message)
            data = data[end:]
        return data


class GrpcProxy:
    """Terminates one host's connections to the other host, using the two nodes' own certificates."""

    def __init__(self, recording: Recording, own_certificates: Path, peer_certificates: Path, peer: str) -> None:
        self.recording, self.peer = recording, peer
        self.own_certificates, self.peer_certificates = own_certificates, peer_certificates
        self.partitioned = False
        spawn(serve, socket.create_server(("127.0.0.1", PROXY_PORT)), self.relay)

    @staticmethod
    def context(protocol: "ssl._SSLMethod", certificates: Path) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        # A joining node has no certificate yet.
        if certificates.exists():
            context.load_cert_chain(certificates / "swarm-node.crt", certificates / "swarm-node.key")
        return context

    def relay(self, accepted: socket.socket) -> None:
        with accepted, socket.socket() as outgoing:
            outgoing.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, PROXY_MARK)
            outgoing.connect((self.peer, SWARM_PORT))
            as_peer = self.context(ssl.PROTOCOL_TLS_SERVER, self.peer_certificates)
            as_self = self.context(ssl.PROTOCOL_TLS_CLIENT, self.own_certificates)
            with as_peer.wrap_socket(accepted, server_side=True) as client, as_self.wrap_socket(outgoing) as server:
                self.copy(client, server)

    def copy(self, client: ssl.SSLSocket, server: ssl.SSLSocket) -> None:
        methods: dict[int, str] = {}
        routes = {
            client: (server, GrpcParser(self.recording, "request", methods)),
            server: (client, GrpcParser(self.recording, "response", methods)),
        }
        while not self.partitioned:
            for source in select.select(list(routes), [], [], 0.1)[0]:
                destination, parser = routes[source]
                # A readable socket may hold only a session ticket, and then a blocking read would stall the relay.
                source.setblocking(False)
                with contextlib.suppress(ssl.SSLWantReadError):
                    if not (data := source.recv(1 << 16)):
                        return
                    parser.feed(data)
                    destination.setblocking(True)
                    destination.sendall(data)


def proxy_keeper(recording: Recording, path: Path) -> None:
    """Moves the keeper's socket aside and relays frames and file descriptors in its place."""
    keeper_path = path.rename(path.with_suffix(".real"))
    labels = {1: "request", 2: "response", 3: "event", 4: "hold"}

    def copy(source: socket.socket, destination: socket.socket) -> None:
        pending = b""
        while True:
            data, descriptors, _, _ = socket.recv_fds(source, 1 << 16, 64)
            if not data:
                destination.shutdown(socket.SHUT_RDWR)
                return
            socket.send_fds(destination, [data], descriptors)
            for descriptor in descriptors:
                socket.close(descriptor)
            pending += data
            while len(pending) >= (end := 16 + int.from_bytes(pending[8:12], "little")):
                frame, pending = pending[:end], pending[end:]
                recording.add(labels[frame[3]], (frame[16:24], len(frame)), frame)

    def relay(daemon: socket.socket) -> None:
        keeper = socket.socket(socket.AF_UNIX)
        keeper.connect(str(keeper_path))
        spawn(copy, keeper, daemon)
        copy(daemon, keeper)

    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    listener.listen()
    spawn(serve, listener, relay)


def capture_datagrams(probes: Recording, discovery: Recording) -> None:
    """Captures one data path probe of each kind, and the datagrams that discover managers."""
    all_protocols, probe_size = 3, 24
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(all_protocols)) as tap:
        while True:
            packet = tap.recv(1 << 16)
            if (start := packet.find(b"shp1")) >= 0:
                probes.add(f"kind-{packet[start + 4]}", None, packet[start : start + probe_size])
            elif (start := packet.find(b"shoal: ")) >= 0:
                (port,) = struct.unpack_from("!H", packet, start - 8)
                discovery.add("response" if port == SWARM_PORT else "request", None, packet[start:])
