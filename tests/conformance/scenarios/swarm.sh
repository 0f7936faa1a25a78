# shellcheck shell=bash
# A swarm of one node. The first scenarios need a daemon that is not in a swarm yet.

outside-a-swarm() {
    error GET /services
    error POST /swarm/leave
    status POST /swarm/join "{\"ListenAddr\": \"$ADDRESS\", \"RemoteAddrs\": []}"
    get /info .Swarm.LocalNodeState
}

init-with-forced-rotation() {
    status POST /swarm/init "{\"ListenAddr\": \"$ADDRESS\", \"Spec\": {\"CAConfig\": {\"ForceRotate\": 1}}}"
    get /swarm .Spec.CAConfig.ForceRotate
}

joining-twice() {
    swarm_init
    error POST /swarm/init "{\"ListenAddr\": \"$ADDRESS\"}"
    error POST /swarm/join "{\"ListenAddr\": \"$ADDRESS\", \"RemoteAddrs\": [\"$ADDRESS:2377\"], \"JoinToken\": $(get /swarm .JoinTokens.Worker)}"
    error POST /swarm/leave
}

service-spec-round-trip() {
    swarm_init
    status POST /services/create "$(jq --null-input '{Name: "s", Mode: {Replicated: {Replicas: 0}}, TaskTemplate: {
        ContainerSpec: {Image: env.IMAGE, Privileges: {}}, Resources: {Limits: {Pids: 0}}}}')"
    get /services/s '.Spec | .UpdateConfig, .RollbackConfig, .Mode, (.TaskTemplate | .RestartPolicy, .Resources,
        .Placement, .ContainerSpec.StopGracePeriod, (.ContainerSpec | has("Privileges")))'
    get '/services/s?insertDefaults=true' '.Spec | .UpdateConfig, .RollbackConfig, .TaskTemplate.ContainerSpec.StopGracePeriod'
    quiet service rm s
}

unchanged-update() {
    service s --replicas 0
    version=$(get /services/s .Version.Index)
    status POST "/services/s/update?version=$version" "$(get /services/s .Spec)"
    get /services/s ".Version.Index > $version"
    # Shepherd exits if this template fails, and reports an update if the images differ.
    code docker service inspect s -f '{{.PreviousSpec.TaskTemplate.ContainerSpec.Image}}'
    get /services/s '.PreviousSpec.TaskTemplate.ContainerSpec.Image == .Spec.TaskTemplate.ContainerSpec.Image'
    quiet service update --detach --label-add a=b s
    error POST "/services/s/update?version=$version" "$(get /services/s '.Spec | .Labels = {}')" | sed 's/rpc error: .* desc = //'
    quiet service rm s
}

grpc-prefix-of-errors() {
    swarm_init
    echo value | quiet config create twice -
    status POST /configs/create '{"Name": "twice", "Data": "eA=="}'
    code grep 'rpc error: code = AlreadyExists' response
}

rollback-after-an-unchanged-update() {
    service s --replicas 0
    quiet service update --detach --label-add a=b s
    status POST "/services/s/update?version=$(get /services/s .Version.Index)" "$(get /services/s .Spec)"
    quiet service rollback --detach s
    get /services/s .Spec.Labels.a
    quiet service rm s
}

ending-a-task-container() {
    service s --network host --restart-delay 1ms
    for command in stop kill 'rm --force'; do
        container=$(task_container s)
        # shellcheck disable=SC2086 # The command has two words.
        code docker $command "$container"
        await /containers/json "any(.Id != \"$container\")"
    done
    quiet service rm s
}

renaming-a-task-container() {
    service renamed --network host
    status POST "/containers/$(task_container renamed)/rename?name=other"
    quiet service rm renamed
}

adding-a-published-port() {
    service ported --update-monitor 100ms
    task_container ported >/dev/null
    quiet service update --detach --no-resolve-image --publish-add mode=host,published=8080,target=80,protocol=udp ported
    await /services/ported '.UpdateStatus.State == "completed"'
    get /services/ported '.Endpoint.Ports, .UpdateStatus.Message'
    quiet service rm ported
}

secret-mounts() {
    swarm_init
    echo value | quiet secret create password -
    service secretive --network host --secret source=password,target=../outside,mode=0400,uid=5
    container=$(task_container secretive)
    docker exec "$container" sh -c 'cat /run/outside; stat -c "%a %u" /run/outside
        grep " /run/outside" /proc/mounts | cut -d " " -f 1,3 | uniq'
    error DELETE /secrets/password | sed 's/rpc error: .* desc = //'
    quiet service rm secretive
}

swarm-scoped-bridge() {
    swarm_init
    quiet network create --scope swarm --driver bridge scoped
    get /networks/scoped '.Scope, .Driver'
    quiet network rm scoped
}

attachable-swarm-scoped-bridge() {
    swarm_init
    code docker network create --scope swarm --driver bridge --attachable attachable
}

named-generic-resource() {
    swarm_init
    status POST /services/create "$(jq --null-input '{Name: "named", TaskTemplate: {ContainerSpec: {Image: env.IMAGE},
        Resources: {Reservations: {GenericResources: [{NamedResourceSpec: {Kind: "gpu", Value: "a"}}]}}}}')"
    get /services/named .Spec.TaskTemplate.Resources.Reservations
    quiet service rm named
}

virtual-ip-of-a-published-service() {
    service published --replicas 0 --publish 8081:80
    await /services/published '.Endpoint.VirtualIPs | length > 0'
    get /services/published '.Endpoint | .Ports, (.VirtualIPs | length)'
    quiet service rm published
}

address-on-ingress() {
    service published --replicas 0 --publish 8081:80
    await /services/published '.Endpoint.VirtualIPs | length > 0'
    get /services/published '.Endpoint.VirtualIPs[0].Addr | startswith(env.ADDRESS + "/")'
    quiet service rm published
}

default-heartbeat-period() {
    swarm_init
    get /swarm .Spec.Dispatcher.HeartbeatPeriod
}

mounts-and-init-of-a-task-container() {
    service mounted --init=false --mount type=tmpfs,target=/scratch
    inspect "$(task_container mounted)" '.HostConfig | [.Init, (.Mounts[] | .Type, .Target)]'
    quiet service rm mounted
}
