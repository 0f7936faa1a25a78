"""Asks a node for an image with another node's certificate, and prints the refusal and the number of further bytes.

Usage: peer_images.py CERTIFICATE_DIRECTORY ADDRESS DIGEST
"""

import json
import socket
import ssl
import struct
import sys

directory, address, digest = sys.argv[1:]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname = False
tls.load_verify_locations(f"{directory}/swarm-root-ca.crt")
tls.load_cert_chain(f"{directory}/swarm-node.crt", f"{directory}/swarm-node.key")
tls.set_alpn_protocols(["shoal-peer/1"])
connection = tls.wrap_socket(socket.create_connection((address, 2377), timeout=20))
reader = connection.makefile("rb")


def send(message):
    connection.sendall(struct.pack(">I", len(message)) + message)


def call(text):
    """Sends a MessagePack string and returns the encoded reply."""
    send(bytes([0xD9, len(text)]) + text.encode())
    return reader.read(struct.unpack(">I", reader.read(4))[0])


assert call("image") == b"\xc0", "the node has no image service"
print(call(digest))
try:
    send(json.dumps({"Blob": digest}).encode())
    rest = reader.read(1)
except (ConnectionError, ssl.SSLError):
    rest = b""
print(len(rest))
