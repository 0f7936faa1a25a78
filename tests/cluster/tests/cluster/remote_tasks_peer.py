"""Calls a test node's peer service `api` or `move` with a node's certificate, and prints `accepted` or the refusal.

Usage: remote_tasks_peer.py CERTIFICATE_DIRECTORY ADDRESS SERVICE
"""

import socket
import ssl
import struct
import sys

NIL = b"\xc0"
MAP_OF_ONE = b"\x81"

directory, address, service = sys.argv[1:]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname = False
tls.load_verify_locations(f"{directory}/swarm-root-ca.crt")
tls.load_cert_chain(f"{directory}/swarm-node.crt", f"{directory}/swarm-node.key")
tls.set_alpn_protocols(["shoal-peer/1"])
connection = tls.wrap_socket(socket.create_connection((address, 2377), timeout=20))
reader = connection.makefile("rb")


def receive():
    return reader.read(struct.unpack(">I", reader.read(4))[0])


def send(message):
    connection.sendall(struct.pack(">I", len(message)) + message)


def string(text):
    return bytes([0xA0 + len(text)]) + text.encode()


send(string(service))
assert receive() == NIL, "the node has no such service"
accepted = NIL
if service == "move":
    send(MAP_OF_ONE + string("FindContainer") + string("missing"))
    accepted = MAP_OF_ONE + string("Ok") + NIL
reply = receive()
print("accepted" if reply == accepted else reply)
