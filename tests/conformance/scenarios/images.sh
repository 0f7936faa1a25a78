# shellcheck shell=bash disable=SC2016 # The builder expands these.
# Images in and out, and builds through POST /build.

pulled-image() {
    get "/images/$IMAGE/json" '.RepoTags, .RepoDigests, .Os, .Architecture, .Config.Cmd, .Config.Env, .RootFS'
    docker image inspect --format '{{slice .Id 7 27}}' "$IMAGE"
    docker pull "$IMAGE"
    status POST "/images/create?fromImage=$REPOSITORY/missing&tag=1"
}

save-and-load() {
    build saved:1 <<<'COPY Dockerfile /'
    docker tag saved:1 saved:2
    id=$(get /images/saved:1/json .Id)
    docker save --output saved.tar saved
    tar --extract --to-stdout --file saved.tar manifest.json | jq --compact-output 'map([(.RepoTags | sort), (.Layers | length)])'
    quiet rmi saved:1 saved:2
    request POST '/images/load?quiet=1' --upload-file saved.tar | jq --compact-output . | sort
    get /images/saved:2/json ".Id == $id"
    docker save "${id//\"/}" | gzip --fast | docker load --quiet
    docker run --rm --network none saved:1 cat /Dockerfile
    status GET /images/missing/get >/dev/null
    jq 'has("message")' response
}

load-a-broken-archive() {
    echo 'not an archive' >broken
    request POST '/images/load?quiet=0' --upload-file broken --output response --write-out '%{http_code}\n'
    jq 'has("errorDetail")' response
}

import() {
    status POST '/images/create?fromSrc=-&platform=unknownos'
    create box
    docker export box | docker import --message note --change 'CMD ["echo", "imported"]' - imported:1
    get /images/imported:1/json '.Comment, .Config.Cmd, .Config.Env, (.RootFS.Layers | length)'
    docker run --rm --network none imported:1 /bin/cat /etc/group
}

push() {
    build "$REPOSITORY/app:1" <<<'COPY Dockerfile /pushed'
    id=$(get "/images/$REPOSITORY/app:1/json" .Id)
    for _ in first again; do
        docker push "$REPOSITORY/app:1" | grep -v -e Preparing -e Waiting | sed -E 's/^[0-9a-f]{12}: //; s/size: [0-9]+/size/' | sort
    done
    get "/images/$REPOSITORY/app:1/json" .RepoDigests
    quiet rmi "$REPOSITORY/app:1"
    quiet pull "$REPOSITORY/app:1"
    get "/images/$REPOSITORY/app:1/json" ".Id == $id"
    docker push "$REPOSITORY/missing:1" 2>&1 | sed 's/^An image/error: &/' || true
}

remove-and-prune() {
    build pruned:1 <<<'LABEL prune=yes'
    docker tag pruned:1 pruned:2
    docker tag pruned:1 pruned:3
    quiet create --name box pruned:1
    docker rmi pruned:3
    status DELETE "/images/$(docker image inspect --format '{{.Id}}' pruned:1)"
    quiet image prune --all --force --filter label=prune=yes
    docker images --quiet pruned | wc --lines
    code docker rmi "$(docker images --format '{{.Repository}}:{{.Tag}}' pruned)"
}

build-configuration() {
    build configured --build-arg GIVEN=given --label cli=1 <<'END'
ARG GIVEN=default
ARG OTHER=other
ENV A=$GIVEN B="two words" C=${UNSET:-fallback}
LABEL other=$OTHER
WORKDIR /app
WORKDIR sub
USER guest
EXPOSE 80 53/udp
VOLUME /data
STOPSIGNAL SIGINT
HEALTHCHECK --interval=5s --retries=2 CMD true
SHELL ["/bin/ash", "-c"]
ONBUILD ENV CHILD=1
ENTRYPOINT ["echo"]
CMD hello
END
    get /images/configured/json '.Config | .Env, .Labels, .WorkingDir, .User, .ExposedPorts, .Volumes, .StopSignal,
        .Healthcheck, .Shell, .OnBuild, .Entrypoint, .Cmd'
    IMAGE=configured build child <<<'ENTRYPOINT ["true"]'
    get /images/child/json '.Config | .Env[-1], .OnBuild, .Cmd'
}

build-files() {
    mkdir -p src/sub
    touch src/a.txt src/b.log src/keep.log src/sub/c.txt
    ln -s a.txt src/link
    chmod 750 src/a.txt
    tar --create --gzip --file src.tgz src/sub
    printf '**/*.log\n!src/keep.log\n' >.dockerignore
    build files <<END
COPY src /stage
RUN echo built >/stage/built
FROM $IMAGE
COPY --from=0 /stage /out/all/
COPY --chown=guest:7 src/*.txt /out/owned/
ADD src.tgz /out/added/
END
    docker run --rm --network none files sh -c 'find /out | sort | xargs stat -c "%N %a %u:%g"'
    get /images/files/json '.RootFS.Layers | length'
}

build-cache() {
    # Prints whether the build with the given options reproduces the previous image.
    rebuild() {
        local before
        before=$(get /images/cached/json .Id)
        build cached "$@" <<<$'ARG A\nCOPY input /\nRUN cat /proc/sys/kernel/random/uuid >/random'
        get /images/cached/json ".Id == $before"
    }
    echo 1 >input
    rebuild
    touch --date @1 input unrelated
    rebuild
    echo 2 >input
    rebuild
    rebuild --build-arg A=1
}

build-stream() {
    printf 'FROM %s\nRUN echo output; exit 3\n' "$IMAGE" >Dockerfile
    tar --create --file context.tar Dockerfile
    request POST '/build?networkmode=none&forcerm=1' --upload-file context.tar >response
    jq --join-output '.stream // empty' response | grep -E '^(Step|output)'
    jq --raw-output '.errorDetail // empty | .code, ("error: " + .message)' response
    build streamed:1 <<<'ENV A=1'
    grep -E '^(Step|Successfully)' build.log
    code build broken <<<'COPY missing /'
    code build broken <<<'UNKNOWN instruction'
    code build broken --target missing </dev/null
}

intermediate-images() {
    build layered <<<$'ENV FIRST=1\nENV SECOND=2'
    get /images/layered/history '.[1].Id'
}

deleted-layers() {
    build deleted <<<'COPY Dockerfile /deleted'
    docker rmi deleted
}
