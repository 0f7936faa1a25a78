"""Opens a test node's peer service `api` with a node's certificate, and prints `accepted` or the refusal.

Usage: remote_tasks_peer.py CERTIFICATE_DIRECTORY ADDRESS
"""

import socket
import ssl
import struct
import sys

NIL = b"\xc0"

directory, address = sys.argv[1:]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname = False
tls.load_verify_locations(f"{directory}/swarm-root-ca.crt")
tls.load_cert_chain(f"{directory}/swarm-node.crt", f"{directory}/swarm-node.key")
tls.set_alpn_protocols(["shoal-peer/1"])
connection = tls.wrap_socket(socket.create_connection((address, 2377), timeout=20))
reader = connection.makefile("rb")


def receive():
    return reader.read(struct.unpack(">I", reader.read(4))[0])


connection.sendall(struct.pack(">I", 4) + b"\xa3api")
assert receive() == NIL, "the node has no api service"
refusal = receive()
print("accepted" if refusal == NIL else refusal)
