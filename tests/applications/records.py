"""Stores a named record through an application's own interface, and prints the names of all its records.

Usage: records.py APPLICATION ADDRESS [NAME]

Run it in the project's directory. Storing a name twice is harmless, so a caller can retry while the application starts.
"""

import base64
import json
import subprocess
import sys
import urllib.parse
import urllib.request
import xmlrpc.client

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(url, data=None, method=None, headers=None):
    if isinstance(data, dict):
        data = urllib.parse.urlencode(data).encode()
    with OPENER.open(urllib.request.Request(url, data, headers or {}, method=method), timeout=60) as response:
        return response.read().decode()


def wordpress(_address, name):
    """An upload is a row in MariaDB, and a file that PHP writes and nginx serves."""
    site = "http://127.0.0.1:8080"
    api = xmlrpc.client.ServerProxy(f"{site}/xmlrpc.php").wp
    login = (0, "owner", "password")
    if name:
        account = {"user_name": "owner", "admin_password": "password", "admin_password2": "password"}
        fetch(f"{site}/wp-admin/install.php?step=2", {"weblog_title": "Test", "admin_email": "a@example.com"} | account)
        api.uploadFile(*login, {"name": f"{name}.txt", "type": "text/plain", "bits": name.encode()})
    return [fetch(item["link"]) for item in api.getMediaLibrary(*login)]


def gitea(address, name):
    """A repository is a row in SQLite, and a directory from which its README is read."""
    api = f"http://{address}:3000/api/v1"
    headers = {"Authorization": "Basic " + base64.b64encode(b"owner:password").decode()}

    def repositories():
        return [repository["name"] for repository in json.loads(fetch(f"{api}/user/repos", headers=headers))]

    if name and name not in repositories():
        body = json.dumps({"name": name, "auto_init": True, "readme": "Default"}).encode()
        fetch(f"{api}/user/repos", body, headers=headers | {"Content-Type": "application/json"})
    return [fetch(f"{api}/repos/owner/{it}/raw/README.md", headers=headers).split()[1] for it in repositories()]


def prometheus(address, name):
    """A sample is deleted from the gateway once it has been scraped, so that only Prometheus has it."""
    found = json.loads(fetch(f"http://{address}:9090/api/v1/query", {"query": "last_over_time(record[1d])"}))
    names = [series["metric"]["job"] for series in found["data"]["result"]]
    group = f"http://{address}:9091/metrics/job/{name}"
    if name in names:
        fetch(group, method="DELETE")
    elif name:
        fetch(group, b"record 1\n")
    return names


def django(address, name):
    return fetch(f"http://{address}:8000/", {"name": name} if name else None).split()


def mongodb(_address, name):
    program = """
import pymongo, sys
records = pymongo.MongoClient(journal=True, serverSelectionTimeoutMS=1000).test.records
for name in sys.argv[1:]:
    records.replace_one({"_id": name}, {}, upsert=True)
print(*records.distinct("_id"))
"""
    command = ["shoal", "compose", "exec", "-T", "mongo", "python3", "-", *name.split()]
    return subprocess.run(command, input=program, stdout=subprocess.PIPE, text=True, check=True).stdout.split()


def main(application, address, name=""):
    clients = {client.__name__: client for client in (wordpress, gitea, prometheus, django, mongodb)}
    print(*sorted(set(clients[application](address, name))))


if __name__ == "__main__":
    main(*sys.argv[1:])
