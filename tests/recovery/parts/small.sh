# A part of run.sh: two projects come back in a drill, and then for good on fewer hosts.
# shellcheck shell=bash disable=SC2154

# Prints the names of the repositories' files, which are the checksums of their contents.
stored_objects() {
    echo 'fs.tree /buckets/shop' | laptop weed shell -master="$server:9333" 2>/dev/null | grep -oE '[0-9a-f]{64}' | sort
}

count_state_backups() { shoal backup ls --swarm --quiet | wc -l; }
has_more_state_backups() { (($(count_state_backups) > $1)); }

# Usage: reaches_storage HOST. Connects from a task to the S3 server, which refuses the request.
reaches_storage() {
    contains "$(on "$1" "shoal exec \$(shoal ps -q --filter name=notes_web) timeout 5 wget -O - http://$server:8333/" 2>&1)" HTTP/1.1
}

test_small() {
    local objects key output states
    start_site 6
    protect_two_projects

    step "drill the services' backups"
    shoal backup drill blog_web --command "grep $(get host1:8082/data/record) /www/data/record && echo drill >/www/data/record"
    shoal backup drill notes_web
    shoal backup status
    has_contents "$saved" host1 8081 8082

    step "lock the swarm, and lose it"
    shoal swarm update --autolock=true >/dev/null
    key=$(shoal swarm unlock-key --quiet)
    shoal backup create --swarm
    lose_everything host1 host2

    step "drill"
    objects=$(stored_objects)
    output=$(shoal "${recover[@]}" --drill admin@host3 </dev/null 2>&1) || fail "$output"
    echo "$output"
    contains "$output" 'The drill gets the context "drill".'
    equal "$(shoal context show)" default
    two_projects_are_back_on host3
    if (reaches_storage host3) 2>/dev/null; then fail "a task of the drill has reached the S3 server"; fi
    refused drill on host3 shoal backup create --swarm
    equal "$(stored_objects)" "$objects"
    contains "$(shoal context ls)" "Shoal drill"
    shoal --context drill node ls
    refused "shoal --context drill service ls" shoal --context drill service inspect nothing
    refused "would send the fetched files" shoal --context drill compose fetch uploads
    refused "this swarm is a drill" shoal --context drill node add --yes admin@host4
    refused "in a drill" shoal "${recover[@]}" --drill admin@host3 admin@host4 </dev/null
    refused "swarm leave --force" shoal "${recover[@]}" admin@host3 </dev/null
    on host3 shoal swarm leave --force
    refused "needs an unused host" shoal "${recover[@]}" --drill admin@host3 </dev/null
    "$hosts" power-off host3

    step "recover on one host, after the storage's key was replaced"
    replace_storage_key
    shoal "${recover[@]}" admin@host4 </dev/null
    two_projects_are_back_on host4
    has_nodes host4
    refused "does not exist" shoal context inspect drill
    reaches_storage host4
    equal "$(stored_objects)" "$objects"

    step "lose that host before it has resumed"
    lose_everything host4
    shoal "${recover[@]}" admin@host5 </dev/null
    two_projects_are_back_on host5
    equal "$(shoal swarm unlock-key --quiet)" "$key"

    step "resume the backups"
    on host5 "shoal exec \$(shoal ps -q --filter name=notes_web) sh -c 'echo later >/www/data/record'"
    saved=$(contents host5 8081 8082)
    states=$(count_state_backups)
    shoal swarm resume --yes
    eventually has_more_state_backups "$states"
    shoal backup create --all
    [ "$(stored_objects)" != "$objects" ] || fail "the recovered swarm has stored no backup"

    step "lose the resumed swarm, and get its newer data"
    lose_everything host5
    shoal "${recover[@]}" admin@host6 </dev/null
    two_projects_are_back_on host6
}
