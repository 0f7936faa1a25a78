# Ansible creates a swarm with services over SSH. Its second run changes nothing.
# shellcheck shell=bash source=tests/tools/lib.sh
source tests/tools/lib.sh

# Usage: play CHANGED_TASKS
play() {
    local output
    output=$(laptop env LC_ALL=C.UTF-8 PYTHONPATH="$PWD/target/real-tools/ansible/controller" timeout $((patience * 3)) \
        /usr/bin/python3 -m ansible playbook --inventory host1, --user root --diff tests/tools/files/playbook.yml 2>&1) ||
        fail "$output"
    contains "$output" " changed=$1 "
}
answers() { equal "$(laptop curl -sS -m 10 "http://host1:$1/")" "$2"; }
containers() { docker ps --quiet | sort; }
all_run() { equal "$(containers | wc -l)" 4; }

install_tool ansible/host
play 8
eventually all_run
eventually answers 8080 "from Ansible"
eventually answers 8081 hello
eventually answers 8082 hello
equal "$(docker exec "$(docker ps --quiet --filter name=site.1)" cat /run/secrets/password)" sesame

before=$(containers)
play 0
equal "$(containers)" "$before"
