# shellcheck shell=bash
# State changes, attach, exec, health checks and their events.

pause-and-unpause() {
    start box --network none
    status POST /containers/box/pause
    inspect box '.State | {Status, Running, Paused}'
    error POST /containers/box/pause | sed s/Container/container/
    error POST /containers/box/exec '{"Cmd": ["true"]}'
    status POST /containers/box/start
    status DELETE /containers/box
    status POST /containers/box/unpause
    inspect box .State.Status
}

update() {
    start box --network none --memory 64m
    quiet update --memory 96m --memory-swap 128m --cpu-shares 256 --pids-limit 20 --restart unless-stopped box
    inspect box '.HostConfig | {Memory, MemorySwap, CpuShares, PidsLimit, RestartPolicy}'
    docker exec box sh -c 'cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes 2>/dev/null || cat memory.max'
    code docker update --memory 256m box
    for limit in 0 9 -1; do
        status POST /containers/box/update "{\"PidsLimit\": $limit}"
        inspect box .HostConfig.PidsLimit
    done
}

restart-policy() {
    quiet run --detach --name box --network none --restart on-failure:2 "$IMAGE" sh -c 'exit 3'
    await /containers/box/json '.RestartCount == 2 and .State.Status == "exited"'
    inspect box '.State | {ExitCode, Running, Restarting}'
    quiet run --detach --name other --network none --restart always "$IMAGE" false
    await /containers/other/json '.State | .Status == "restarting" and .Restarting and .Running'
    quiet stop other
    inspect other .State.Status
}

container-events() {
    since=$(now)
    start box --network none
    for action in pause unpause 'rename?name=other'; do request POST "/containers/box/$action"; done
    quiet update --cpu-shares 256 other
    quiet kill other
    quiet wait other
    quiet rm other
    # A kill and the exit that it causes are reported in either order.
    events "$since" 'select(.Type == "container") | [.Action, (.Actor.Attributes | .name, .exitCode, .signal, .oldName)]' | sort
}

state-errors() {
    start box --network none
    status POST /containers/box/start
    status POST '/containers/box/kill?signal=SIGNONE'
    grep --only-matching --ignore-case 'invalid signal: SIGNONE' response | sed 's/^I/i/'
    status DELETE /containers/box
    grep --only-matching --ignore-case 'stop the container before' response | tr S s
    status POST '/containers/box/rename?name=box'
    status POST /containers/box/stop
    status POST /containers/box/stop
    status POST /containers/box/kill
    status POST /containers/box/pause
    status POST /containers/box/exec '{"Cmd": ["true"]}'
    status GET /containers/box/top
    request POST /containers/box/wait | jq .StatusCode
}

exit-codes() {
    code run 'exit 7'
    code docker run --name box --network none "$IMAGE" /missing
    inspect box '.State | {Status, ExitCode}'
    request POST /containers/box/wait | jq .StatusCode
    status POST /containers/box/start
    code docker run --rm --network none "$IMAGE" /etc/passwd
}

failed-starts() {
    start holder --publish 8099:80
    create user --network none --user nobody-has-this-name
    create port --publish 8099:80
    create device --network none --device /dev/missing
    quiet volume create --opt type=none --opt o=bind --opt device=/missing broken
    create volume --network none --mount src=broken,dst=/data,volume-nocopy
    for name in user port device volume; do
        timeout 30 docker logs --follow "$name"
        code docker start "$name"
        inspect "$name" '.State | {Status, ExitCode, HasError: (.Error != "")}'
        docker wait "$name"
        timeout 30 docker logs --follow "$name"
    done
    quiet rm --force holder
    quiet start port
    inspect port '.State | {Status, ExitCode, Error}'
}

failed-start-after-a-run() {
    quiet run --name box --publish 8099:80 "$IMAGE" true
    start holder --publish 8099:80
    code docker start box
    inspect box '.State | {Status, ExitCode, HasError: (.Error != "")}'
}

attach-with-logs() {
    quiet run --name box --network none "$IMAGE" sh -c 'echo out; echo err >&2' 2>/dev/null
    for stream in stdout stderr; do
        request POST "/containers/box/attach?logs=1&stream=0&$stream=1" | od -An -c
    done
    echo input | docker run --rm --interactive --network none "$IMAGE" cat
}

detach-keys() {
    quiet run --detach --interactive --tty --name box --network none "$IMAGE" cat
    since=$(now)
    # The Docker client would detach by itself, so this sends the keys directly and waits for the daemon to disconnect.
    python3 - <<'END'
import os, socket
connection = socket.socket(socket.AF_UNIX)
connection.connect(os.environ["SOCKET"])
connection.sendall(b"POST /v1.41/containers/box/attach?stream=1&stdin=1&stdout=1&detachKeys=ctrl-a HTTP/1.1\r\n"
                   b"Host: localhost\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
response = connection.makefile("rb")
print(response.readline().split()[1].decode())
while response.readline().strip():
    pass
connection.sendall(b"\x01")
print(response.read())
END
    until events "$since" .Action | grep --count detach >/dev/null; do sleep 0.1; done
    inspect box .State.Status
    status POST '/containers/box/attach?stream=1&stdin=1&detachKeys=ctrl-1'
}

exec-options() {
    start box --network none --env A=1
    docker exec --user guest --workdir /etc --env B=2 box sh -c 'id; pwd; env | grep -E "^(A|B|HOME)=" | sort'
    code docker exec box sh -c 'exit 5'
    code docker exec box /etc/passwd
}

health-check-timeout() {
    start box --network none --health-cmd 'echo started; exec sleep 60' --health-interval 500ms --health-timeout 1s --health-retries 1
    await /containers/box/json '.State.Health.Status == "unhealthy"'
    inspect box '.State.Health.Log[0] | .ExitCode, .Output[:34]'
}

health-without-checks() {
    start box --network none --health-cmd true --health-interval 200ms
    for action in pause unpause stop; do
        quiet "$action" box
        if [ "$action" = unpause ]; then await /containers/box/json '.State.Health.Status == "healthy"'; fi
        inspect box .State.Health.Status
    done
}

top-arguments() {
    start box --network none
    for arguments in waux -efww axo+pid,comm -eo+pid+-o+args; do get "/containers/box/top?ps_args=$arguments" .Titles; done
}

unpause-a-running-container() {
    start box --network none
    status POST /containers/box/unpause
}

invalid-exec-detach-keys() {
    start box --network none
    status POST /containers/box/exec '{"Cmd": ["true"], "DetachKeys": "ctrl-1"}'
}

error-of-a-failed-start() {
    quiet create --name box --network none "$IMAGE" /missing
    error POST /containers/box/start
}

exec-that-leaves-a-child() {
    start box --network none
    timeout 30 docker exec box sh -c 'sleep 600 & echo started'
}

exec-after-its-container() {
    start box --network none
    status POST /containers/box/exec '{"Cmd": ["true"]}'
    id=$(jq --raw-output .Id response)
    quiet stop box
    status POST "/exec/$id/start" '{"Detach": true}'
    quiet rm box
    status GET "/exec/$id/json"
}

term-of-an-exec-without-a-terminal() {
    start box --network none --tty
    start own --network none --tty --env TERM=vt100
    for name in box own; do docker exec "$name" env | grep ^TERM || echo unset; done
}
