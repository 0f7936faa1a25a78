//! Builds that read from Git repositories and SSH agents, through buildx, Debian's client and `shoal build`.

use std::time::Duration;

use shoal_cluster_tests::Follower;

use crate::project::{Project, assert_contains};

const DEBIAN: &str = "env DOCKER_BUILDKIT=1 /usr/bin/docker";
const CLIENTS: [&str; 3] = ["docker", DEBIAN, "shoal"];

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn a_git_repository_is_a_context_and_a_source() {
    let project = Project::new();
    project.write("library/file", "library\n");
    project.write("private/app/Dockerfile", "FROM SHELL_IMAGE\nCOPY . /src\n");
    project.write("private/app/version", "tagged\n");
    let mut python = project.swarm.hosts[0].command("python3");
    python.args(["-c", include_str!("git_server.py")]).arg(project.path(""));
    let mut server = Follower::start(&mut python);
    server.wait_line(&["ready"], Duration::from_secs(30));
    project.ok(r#"git() { command git -c user.name=a -c user.email=a@example.com -c protocol.file.allow=always "$@"; }
        publish() { git add .; git commit -qm change; git clone -q --bare . "$PWD.git"; git -C "$PWD.git" update-server-info; }
        cd library; git init -q; publish
        cd ../private; git init -q; git submodule -q add ../library.git app/library
        git add .; git commit -qm first; git tag v1; echo newest >app/version; publish
        printf sesame >../token"#);
    let url = "http://127.0.0.1:8000/private.git";
    let token = "--secret id=GIT_AUTH_TOKEN,src=token";
    for client in CLIENTS {
        project.ok(&format!("{client} build --no-cache {token} -t app {url}#v1:app"));
        assert_eq!(
            project.ok("docker run --rm app cat /src/version /src/library/file"),
            "tagged\nlibrary",
            "{client}"
        );
        assert_contains(
            &project.run(&format!("{client} build {url}#v1:app")).expect_failure(),
            &["GIT_AUTH_TOKEN"],
        );
    }
    project.write(
        "add/Dockerfile",
        &format!("FROM SHELL_IMAGE\nADD --keep-git-dir {url} /with\nADD {url}#:app /plain\n"),
    );
    project.ok(&format!("docker build {token} -t added add"));
    assert_eq!(
        project.ok("docker run --rm added sh -c 'cat /plain/version; ls -d /*/.git'"),
        "newest\n/with/.git"
    );
    // The second pattern is the start of the header's value.
    project.ok(&format!("docker export $(docker create added) >all; docker history --no-trunc added >>all; ! grep -e sesame -e eC1hY2Nlc3M all {}", project.swarm.hosts[0].log().display()));
    assert_contains(
        &project
            .run(&format!("shoal build {url}#--upload-pack=true"))
            .expect_failure(),
        &["--upload-pack"],
    );
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn a_step_uses_the_ssh_agent_of_the_client() {
    let project = Project::new();
    project.write(
        "Dockerfile",
        "FROM SHELL_IMAGE\nCOPY root /\nRUN --mount=type=ssh /usr/bin/ssh-add -T /key.pub && touch /signed; true\n",
    );
    project.write(
        "required",
        "FROM SHELL_IMAGE\nRUN --mount=type=ssh,id=deploy,required true\n",
    );
    project.ok("ssh-keygen -q -t ed25519 -N '' -f key; mkdir root; cp key.pub root; cp --parents /usr/bin/ssh-add $(ldd /usr/bin/ssh-add | grep -o '/[^ ]*') root");
    for client in CLIENTS {
        let build = format!("{client} build --no-cache -t app");
        for (script, expected) in [
            (format!("{build} --ssh default=key ."), "/signed"),
            (
                format!("ssh-agent sh -ec 'ssh-add key; {build} --ssh default .'"),
                "/signed",
            ),
            (format!("{build} ."), ""),
        ] {
            project.ok(&script);
            assert_eq!(
                project.ok("docker run --rm app sh -c 'ls -d /signed /run/buildkit; true'"),
                expected,
                "{script}"
            );
        }
        assert_contains(
            &project.run(&format!("{build} -f required .")).expect_failure(),
            &["deploy"],
        );
    }
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn debians_client_builds_with_buildkit() {
    let project = Project::new();
    project.write(
        "Dockerfile",
        "FROM SHELL_IMAGE AS work\nCOPY file /\nRUN echo step-$(cat /file)\nFROM scratch\nCOPY --from=work /file /\n",
    );
    project.write("file", "content");
    assert_contains(
        &project.progress(&format!("{DEBIAN} build -t one .")),
        &["step-content"],
    );
    project.ok(&format!(
        "tar -c . | {DEBIAN} build -t two -; {DEBIAN} build -t three -f - . <Dockerfile"
    ));
    assert_eq!(
        project.ok("docker inspect -f '{{.Id}}' one two three | uniq | wc -l"),
        "1"
    );
    assert_eq!(project.ok(&format!("{DEBIAN} build -o out .; cat out/file")), "content");
    project.write("failing", "FROM SHELL_IMAGE\nRUN exit 3\n");
    assert_contains(
        &project.run(&format!("{DEBIAN} build - <failing")).expect_failure(),
        &["exit 3"],
    );
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn a_policy_is_enforced() {
    let project = Project::new();
    project.write("Dockerfile", "FROM SHELL_IMAGE\nCOPY Dockerfile /\n");
    project.ok("BUILDX_DEFAULT_POLICY=1 docker build .");
    let policy = |rule: &str| {
        format!(
            "package docker\ndefault allow := false\nallow if input.local\n{rule}\ndecision := {{\"allow\": allow}}\n"
        )
    };
    project.write("Dockerfile.rego", &policy(""));
    assert_contains(&project.run("docker build .").expect_failure(), &["policy"]);
    project.write("Dockerfile.rego", &policy("allow if input.image.tag == \"1\""));
    project.ok("docker build .");
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn every_client_follows_the_rules_of_buildkit() {
    let project = Project::new();
    project.write("app/empty/other", "");
    project.write("Dockerfile", "FROM SHELL_IMAGE AS base\nENV V=old\nRUN mkdir -m 710 /m\nFROM base AS base\nARG V\nCOPY empty/*.jar /\nCOPY . /all\nWORKDIR /w\n\
    RUN --mount=type=bind --mount=type=tmpfs,target=/m --mount=type=cache,target=/c,from=0,source=/bin,sharing=Locked \
    echo $V $(ls -A /all) $(ls) $(stat -c %a /m) $(ls /c/sh) >/out\n");
    project.write("missing", "FROM scratch\nCOPY target/*.jar /app.jar\n");
    for client in CLIENTS {
        project.ok(&format!(
            "{client} build --no-cache --build-arg V=new -t app -f Dockerfile app"
        ));
        assert_eq!(
            project.ok("docker run --rm app cat /out"),
            "new empty empty 710 /c/sh",
            "{client}"
        );
        assert_contains(
            &project.run(&format!("{client} build -f missing app")).expect_failure(),
            &["target"],
        );
    }
}

#[test]
#[ignore = "needs the prefix of buildx and Compose in SHOAL_DOCKER_PLUGINS"]
fn shoal_build_takes_contexts_and_pushes() {
    let project = Project::new();
    project.write("app/Dockerfile", "FROM base\nCOPY --from=extra file /\n");
    project.write("extra/file", "named");
    project.ok("shoal build --build-context extra=extra --build-context base=docker-image://$SHELL_IMAGE --push -t $SHELL_IMAGE-app --metadata-file meta app");
    let pull = r#"docker rmi $SHELL_IMAGE-app >&2; docker run --rm $SHELL_IMAGE@$(jq -r '."containerimage.digest"' meta) cat /file"#;
    assert_eq!(project.ok(pull), "named");
    assert_contains(
        &project.run("shoal build --cache-to x app").expect_failure(),
        &["buildx"],
    );
}
