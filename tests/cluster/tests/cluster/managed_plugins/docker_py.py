"""Manages a plugin with docker-py. Usage: docker_py.py REMOTE DIRECTORY, with DOCKER_HOST set."""

import sys

import docker

remote, directory = sys.argv[1:]
api = docker.from_env(version="auto").api


def status(call, *arguments):
    try:
        call(*arguments)
    except docker.errors.APIError as error:
        return error.status_code
    return 200


def drain(messages):
    messages = list(messages)
    assert messages and not any("error" in message for message in messages), messages


api.create_plugin("sdk/created", directory, gzip=True)
assert api.inspect_plugin("sdk/created")["Config"]["Entrypoint"] == ["/plugin"]
assert status(api.create_plugin, "sdk/created", directory) == 409

privileges = api.plugin_privileges(remote)
assert [privilege["Name"] for privilege in privileges] == ["mount"], privileges
assert status(api.pull_plugin, remote, []) == 400
assert status(api.inspect_plugin, remote) == 404
drain(api.pull_plugin(remote, privileges))
api.configure_plugin(remote, {"OUTPUT": "/out/sdk"})
drain(api.upgrade_plugin(remote, remote, privileges))
assert api.inspect_plugin(remote)["Settings"]["Env"] == ["OUTPUT=/out/sdk"]
calls = [api.enable_plugin, api.enable_plugin, api.remove_plugin, api.disable_plugin, api.disable_plugin]
assert [status(call, remote) for call in calls] == [200, 409, 409, 200, 409]
api.enable_plugin(remote)
for name in [remote, "sdk/created"]:
    api.remove_plugin(name, force=True)
print(len(api.plugins()))
