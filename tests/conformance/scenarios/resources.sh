# shellcheck shell=bash
# Volumes, networks and system information.
# Daemon flags: --default-shm-size=32m --default-cgroupns-mode=host --default-ipc-mode=shareable

default-bridge() {
    get /networks/bridge '.Driver, .Scope, .IPAM.Driver, (.IPAM.Config | map(has("Subnet")))'
    get /networks 'map([.Name, .Driver]) | sort'
}

containers-of-predefined-networks() {
    for network in host none; do
        start "on-$network" --network "$network"
        get "/networks/$network" '.Containers | map({Name, IPv4Address})'
    done
}

daemon-defaults() {
    create box
    inspect box '.HostConfig | .ShmSize, .CgroupnsMode, .IpcMode'
}

backing-filesystem() {
    get /info '.DriverStatus[] | select(.[0] == "Backing Filesystem")'
}

stats-fields() {
    start box --network none
    get '/containers/box/stats?stream=0&one-shot=1' '(.cpu_stats.cpu_usage | keys), (.memory_stats | has("max_usage")),
        (.memory_stats.stats | [has("cache", "rss", "anon", "file", "pgfault", "inactive_file")])'
}

volume-events() {
    since=$(now)
    quiet volume create data
    run true --volume data:/v
    quiet volume rm data
    events "$since" 'select(.Type == "volume") | [.Action, .Actor.ID, (.Actor.Attributes | .driver, .destination, .["read/write"])]' | uniq
}

volume-lifecycle() {
    docker volume create --label a=b data
    get /volumes/data '{Name, Driver, Labels, Scope}'
    run 'ls /etc/passwd; touch /etc/added' --volume data:/etc
    run 'ls /v/added /v/passwd' --volume data:/v
    create box --volume data:/v
    error DELETE /volumes/data
    quiet volume create
    docker volume prune --force | grep -v space
}

disk-usage() {
    quiet run --name box --network none --volume data:/v "$IMAGE" sh -c 'head -c 1000 /dev/zero >/v/file; head -c 500 /dev/zero >/file'
    get /system/df '(.Images | map({Containers, SharedSize})), (.Containers | map(.SizeRw)), (.Volumes | map(.UsageData))'
    docker system df --format '{{.Type}} {{.TotalCount}} {{.Active}} {{.Reclaimable}}'
}

network-options() {
    quiet network create --subnet 10.7.0.0/24 --ip-range 10.7.0.128/25 --gateway 10.7.0.1 --ipam-opt a=b --label c=d --internal n
    get /networks/n '.IPAM, .Labels, .Internal, .Attachable, .Containers'
    for scope in local swarm; do status GET "/networks/n?scope=$scope"; done
    error POST /networks/create '{"Name": "n", "CheckDuplicate": true}'
    status POST /networks/create '{"Name": "overlapping", "IPAM": {"Config": [{"Subnet": "10.7.0.0/25"}]}}'
    error DELETE /networks/bridge
}

endpoints-before-the-start() {
    quiet network create --subnet 10.7.0.0/24 n
    quiet network create --subnet 10.8.0.0/24 m
    create box --network n --ip 10.7.0.9
    docker network connect --ip 10.8.0.9 --alias other --driver-opt a=b m box
    inspect box '.NetworkSettings.Networks | map_values({IPAMConfig, IPAddress}), .m.DriverOpts, .m.Aliases[0]'
    code docker network connect --ip 10.7.0.9 n box
    quiet start box
    inspect box '.NetworkSettings.Networks | map_values({IPAMConfig, IPAddress, IPPrefixLen, Gateway})'
    code docker network connect n box
    status DELETE /networks/m
}

disconnect-from-a-removed-network() {
    quiet network create n
    start box --network n
    quiet stop box
    quiet network rm n
    code docker start box
    code docker network disconnect --force n box
    docker network connect bridge box
    code docker start box
}

mac-address() {
    status POST '/containers/create?name=box' "$(config '{"MacAddress": "02:00:00:00:00:07", "Cmd": ["sleep", "600"]}')"
    quiet start box
    inspect box '.Config.MacAddress, .NetworkSettings.MacAddress, .NetworkSettings.Networks.bridge.MacAddress'
    docker exec box cat /sys/class/net/eth0/address
}

names-on-a-bridge() {
    quiet network create --subnet 10.7.0.0/24 n
    start box --network n --ip 10.7.0.9 --hostname host --network-alias alias
    # shellcheck disable=SC2016 # The container's shell expands it.
    docker run --rm --network n --link box:linked "$IMAGE" \
        sh -c 'for name in box host alias box.n linked; do echo $name $(nslookup -type=a $name. | grep -o 10.7.0.9); done'
    # The name of act's network has a hash of 64 digits.
    code docker network create "act-ci-test-$(printf %064d 0)-test-network"
}

address-in-use() {
    quiet network create --subnet 10.7.0.0/24 n
    start box --network n --ip 10.7.0.9 --publish 8080:80
    docker port box 80 | grep -v ::
    create other --network n --ip 10.7.0.9
    error POST /containers/other/start | tail -n 1
    create third --publish 8080:80
    status POST /containers/third/start
    grep --only-matching 'Bind for 0.0.0.0:8080 failed: port is already allocated' response
}

top-level-address() {
    quiet network create --subnet 10.7.0.0/24 n
    start box --network n --ip 10.7.0.9
    inspect box .NetworkSettings.IPAddress
}

publish-filter-without-a-protocol() {
    start box --publish 8053:8053/udp
    get '/containers/json?filters={"publish":["8053"]}' length
}

network-name() {
    code docker network create 'a+b'
}
