"""The task behind the proxies. It answers with the request that it got, and is a sign-in service at /check."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {name.lower(): ", ".join(self.headers.get_all(name)) for name in self.headers}
        if self.path.startswith("/check"):
            self.check(headers)
            return
        seen = {"method": self.command, "target": self.path, "headers": headers, "bytes": len(body)}
        seen["port"] = self.server.server_port
        own = {"Content-Type": "application/json", "X-Powered-By": "echo", "X-Frame-Options": "ALLOWALL"}
        # The spaces make it long enough to be compressed.
        self.answer(200, own, json.dumps(seen) + " " * 2000)

    do_POST = do_GET

    def check(self, headers):
        asked = [headers.get(f"x-forwarded-{part}", "") for part in ("method", "proto", "host", "uri", "for")]
        question = " ".join([self.command, self.path, *asked])
        if headers.get("cookie") == "session=ann":
            self.answer(200, {"Remote-User": "ann", "Remote-Question": question, "Remote-Unlisted": "1"})
        elif "cookie" in headers:
            self.answer(403, {"Content-Type": "text/plain", "X-Question": question})
        else:
            self.answer(302, {"Location": "https://login.test/", "Set-Cookie": "state=1", "X-Question": question})

    def answer(self, status, headers, text=""):
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(text)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text.encode())


secure = ThreadingHTTPServer(("", 443), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/task.pem")
secure.socket = context.wrap_socket(secure.socket, server_side=True)
threading.Thread(target=secure.serve_forever).start()
threading.Thread(target=ThreadingHTTPServer(("", 8080), Handler).serve_forever).start()
ThreadingHTTPServer(("", 80), Handler).serve_forever()
