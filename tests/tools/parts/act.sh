# act runs a job that reaches its service container by name, and cleans up.
# shellcheck shell=bash source=tests/tools/lib.sh
source tests/tools/lib.sh

install_tool act
send tests/tools/files/workflow.yml /opt/project/.github/workflows/test.yml
output=$(host env ACT_DISABLE_VERSION_CHECK=1 /opt/act/bin/act --directory /opt/project --platform busybox=base \
    --pull=false --no-cache-server 2>&1) || fail "$output"
contains "$output" "the service said hello"
equal "$(docker ps --all --quiet)" ""
equal "$(docker network ls --quiet --filter name=act-)" ""
