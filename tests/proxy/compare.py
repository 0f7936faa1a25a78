"""Sends the same requests through a proxy, and records or compares the answers.

Usage: compare.py ready|record|compare ADDRESS FILE
"""

import base64
import gzip
import http.client
import json
import socket
import ssl
import sys
from pathlib import Path
from urllib.parse import urlsplit


def password(text):
    return {"Authorization": "Basic " + base64.b64encode(text.encode()).decode()}


FORGED = {"X-Forwarded-For": "192.0.2.1", "X-Real-IP": "192.0.2.1", "X-Forwarded-Host": "other.test"}
IDENTITY = {"Remote-User": "root", "Remote-Groups": "admins"}

# The status that Traefik must give, the URL, the headers, and the body of a POST.
CASES = [
    (200, "https://site.test/a%20b?c=d", {"Cookie": "a=b", "X-Custom": "1"}, None),
    (200, "https://alias.test/", FORGED, b"text"),
    (200, "https://file.test/", {}, None),
    (200, "http://plain.test/", {}, None),
    (404, "http://unknown.test/", {}, None),
    (200, "https://tls.test/", {}, None),
    (200, "https://sticky.test/", {}, None),
    (301, "http://site.test/a?b=c", {}, None),
    (308, "http://site.test/a?b=c", {}, b"text"),
    (200, "https://site.test/headers", {"X-Debug": "1", "X-Price": "0"}, None),
    (200, "https://site.test/hardened", {}, None),
    (200, "https://site.test/hardened", {"Accept-Encoding": "gzip"}, None),
    (200, "https://site.test/strip/a?b=c", {"X-Forwarded-Prefix": "/forged"}, None),
    (200, "https://site.test/strip", {}, None),
    (200, "https://site.test/part/v1/a", {}, None),
    (200, "https://site.test/add/a?b=c", {}, None),
    (200, "https://site.test/swap/a", {}, None),
    (200, "https://site.test/old/a?b=c", {}, None),
    (301, "https://www.site.test/a/b?c=d", {}, None),
    (308, "https://www.site.test/", {}, b"text"),
    (200, "https://site.test/near", {}, None),
    (403, "https://site.test/far", FORGED, None),
    (401, "https://site.test/staff", {}, None),
    (401, "https://site.test/staff", password("ann:wrong"), None),
    (200, "https://site.test/staff", password("ann:secret"), None),
    (302, "https://site.test/members/a?b=c", IDENTITY, None),
    (403, "https://site.test/members", {"Cookie": "session=eve"}, None),
    (200, "https://site.test/members/a?b=c", {"Cookie": "session=ann", **IDENTITY, **FORGED}, b"text"),
    (200, "https://site.test/limited", {}, None),
    (200, "https://site.test/limited", {}, None),
    (429, "https://site.test/limited", {}, None),
    (200, "https://site.test/small", {}, b"x" * 100),
    (413, "https://site.test/small", {}, b"x" * 101),
    (403, "https://app.test/", {"X-Auth-Request-User": "root"}, None),
]

# The differences that README.md lists.
ONLY_TRAEFIK_SENDS = ["x-forwarded-port", "x-forwarded-server", "x-replaced-path"]
UNCOMPARED = ["date", "content-length", "transfer-encoding", "connection"]


def send(address, url, headers, body):
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc)
    connection.sock = socket.create_connection((address, 443 if parts.scheme == "https" else 80), timeout=20)
    if parts.scheme == "https":
        context = ssl.create_default_context()
        # Traefik has only its default certificate here. run.sh verifies Shoal's.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection.sock = context.wrap_socket(connection.sock, server_hostname=parts.netloc)
    connection.request("POST" if body else "GET", url.split(parts.netloc, 1)[1], body, headers)
    response = connection.getresponse()
    content = response.read()
    connection.close()
    received = {name.lower(): response.getheader(name) for name in response.headers}
    if response.status != 200:
        # The proxies' own pages differ.
        kept = {name: received.get(name) for name in ("location", "set-cookie", "x-question", "x-entry-point")}
        present = [name for name in ("www-authenticate", "retry-after") if name in received]
        return {"status": response.status, "present": present, **kept}
    task = json.loads(gzip.decompress(content) if received.get("content-encoding") == "gzip" else content)
    answer = {"status": 200, "has cookie": received.pop("set-cookie", None) is not None}
    answer.update({f"task {name}": value for name, value in task.pop("headers").items()}, **task)
    answer.update({f"client {name}": value for name, value in received.items() if name not in UNCOMPARED})
    return answer


def compare(recorded, answers):
    failures = 0
    for (status, url, _, _), traefik, shoal in zip(CASES, recorded, answers, strict=True):
        for name in ONLY_TRAEFIK_SENDS:
            traefik.pop(f"task {name}", None)
        if url.startswith("http://site.test") and status == 301:
            traefik["status"] = 308
        if url.startswith("http://site.test"):
            traefik["x-entry-point"] = "websecure"
        if url.endswith("/hardened"):
            traefik.setdefault("client vary", "Accept-Encoding")
        for key in sorted(traefik.keys() | shoal.keys()):
            if traefik.get(key) != shoal.get(key):
                print(f"{url}: {key}: Traefik {traefik.get(key)!r}, Shoal {shoal.get(key)!r}")
                failures += 1
    print(f"{len(CASES)} requests, {failures} differences")
    return failures == 0


def main(action, address, file):
    if action == "ready":
        # Twice, to reach both tasks. These use up no rate limit.
        cases = [case for case in CASES * 2 if "limited" not in case[1] and case[1].startswith("https")]
        return all(send(address, *case[1:])["status"] == case[0] for case in cases)
    answers = [send(address, *case[1:]) for case in CASES]
    if action == "compare":
        return compare(json.loads(Path(file).read_text()), answers)
    Path(file).write_text(json.dumps(answers))
    wrong = [(case[1], answer) for case, answer in zip(CASES, answers, strict=True) if answer["status"] != case[0]]
    print(*wrong, sep="\n")
    return not wrong


sys.exit(0 if main(*sys.argv[1:]) else 1)
