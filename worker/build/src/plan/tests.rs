//! Tests of the planner, from a Dockerfile's text to its plan.

use super::*;
use crate::dockerfile::parse;
use crate::error::ErrorKind;
use crate::request::NamedContext;
use crate::select::Query;

/// Plans with made-up images, and also returns their names in the rounds in which they were requested.
fn plan_with(text: &str, request: &BuildRequest) -> Result<(Plan, Vec<Vec<String>>), BuildError> {
    let file = parse(text)?;
    let mut images = HashMap::new();
    let mut rounds = Vec::new();
    loop {
        match plan(&file, request, &images)? {
            Planned::Ready(plan) => return Ok((plan, rounds)),
            Planned::Needs(names) => {
                rounds.push(
                    names
                        .keys()
                        .map(|image| image.name.clone())
                        .collect::<BTreeSet<_>>()
                        .into_iter()
                        .collect(),
                );
                images.extend(names.into_keys().map(|name| (name.clone(), image(&name))));
            }
        }
    }
}

fn image(name: &ImageName) -> ImageConfig {
    let mut image = ImageConfig::scratch(name.platform.clone().unwrap_or_else(Platform::host));
    image.config.env = strings(&["PATH=/bin", "BASE=env"]);
    image.config.cmd = Some(strings(&["sh"]));
    if name.name == "triggers" {
        image.config.on_build = Some(strings(&["ENV A=$BASE", "COPY --from=tools /a /a"]));
    }
    image
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn with_args(args: &[(&str, &str)]) -> BuildRequest {
    let args = args
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    BuildRequest {
        args,
        ..BuildRequest::default()
    }
}

fn target_with(text: &str, request: &BuildRequest) -> Stage {
    plan_with(text, request).unwrap().0.stages.pop_last().unwrap().1
}

fn target(body: &str) -> Stage {
    target_with(&format!("FROM base\n{body}"), &BuildRequest::default())
}

fn last_run(mut stage: Stage) -> RunCommand {
    let Action::Run(run) = stage.steps.pop().unwrap().action else {
        panic!("expected RUN")
    };
    run
}

fn last_copy(body: &str) -> CopyFiles {
    let Action::Copy(copy) = target(body).steps.pop().unwrap().action else {
        panic!("expected COPY")
    };
    copy
}

fn history(stage: &Stage) -> Vec<&str> {
    stage.steps.iter().map(|planned| planned.created_by.as_str()).collect()
}

#[test]
fn global_args_serve_only_from_until_a_stage_declares_them() {
    let text =
        "ARG IMAGE=a TAG=$IMAGE-1\nARG SET=default\nFROM $IMAGE:$TAG\nLABEL before=$SET\nARG SET TAG NONE\nRUN x";
    let (mut plan, rounds) = plan_with(text, &with_args(&[("SET", "given"), ("TYPO", "1")])).unwrap();
    assert_eq!(rounds, [["a:a-1"]]);
    assert_eq!(plan.unused_args, ["TYPO"]);
    let stage = plan.stages.remove(&0).unwrap();
    assert_eq!(
        history(&stage),
        [
            "LABEL before=",
            "ARG SET=given TAG=a-1 NONE",
            "RUN |2 SET=given TAG=a-1 /bin/sh -c x"
        ]
    );
    assert_eq!(
        stage.config.config.env,
        ["PATH=/bin", "BASE=env"],
        "arguments stay out of the image"
    );
    assert_eq!(last_run(stage).env, ["PATH=/bin", "BASE=env", "SET=given", "TAG=a-1"]);
}

#[test]
fn the_later_of_env_and_arg_wins_and_only_child_stages_inherit_args() {
    let text = "FROM base\nARG BASE=arg A=arg\nENV A=env B=$A\nLABEL l=$BASE-$A\nRUN x";
    let stage = target_with(text, &with_args(&[("BASE", "new")]));
    assert_eq!(stage.config.config.labels["l"], "new-env");
    assert_eq!(stage.config.config.env[1], "BASE=env");
    assert_eq!(last_run(stage).env, ["PATH=/bin", "A=env", "B=arg", "BASE=new"]);
    assert_eq!(target("ARG BASE\nUSER $BASE").config.config.user, "env");

    let stage = target_with(
        text,
        &BuildRequest {
            is_classic: true,
            ..with_args(&[("BASE", "new")])
        },
    );
    assert_eq!(history(&stage)[0], "ARG BASE=arg A=arg");
    assert_eq!(stage.config.config.labels["l"], "env-env");
    assert_eq!(last_run(stage).env, ["PATH=/bin", "BASE=env", "A=env", "B=arg"]);

    assert_eq!(target("ARG A=1\nFROM base\nUSER u$A").config.config.user, "u");
    let child = target_with(
        "FROM base AS parent\nARG A=1\nFROM parent\nARG A\nUSER u$A",
        &BuildRequest::default(),
    );
    assert_eq!(child.config.config.user, "u1");
}

#[test]
fn platform_args_are_predefined_in_the_global_scope() {
    let request = BuildRequest {
        platform: Some("linux/arm/v6".parse().unwrap()),
        ..BuildRequest::default()
    };
    let text = "FROM --platform=$BUILDPLATFORM base AS build\nLABEL a=$TARGETOS\nARG TARGETARCH TARGETVARIANT\n\
                LABEL b=$TARGETARCH$TARGETVARIANT\nFROM scratch\nCOPY --from=build / /";
    let stages = plan_with(text, &request).unwrap().0.stages;
    assert_eq!(
        stages[&0].config.config.labels.values().collect::<Vec<_>>(),
        ["", "armv6"]
    );
    assert_eq!(stages[&0].config.platform, Platform::host());
    assert_eq!(stages[&1].config.platform.to_string(), "linux/arm/v6");
    assert!(stages[&1].config.config.env[0].starts_with("PATH=/usr/local/sbin:"));

    let request = BuildRequest {
        platform: Some("linux/foobar".parse().unwrap()),
        ..BuildRequest::default()
    };
    assert!(
        plan_with("FROM base", &request)
            .unwrap_err()
            .message
            .starts_with("invalid platform")
    );
}

#[test]
fn undeclared_proxies_stay_out_of_the_history_and_the_key() {
    let request = with_args(&[("http_proxy", "password"), ("NO_PROXY", "a"), ("no_proxy", "b")]);
    let stage = target_with("FROM base\nRUN x", &request);
    assert!(!(serde_json::to_string(&stage.steps[0].action).unwrap() + history(&stage)[0]).contains("password"));
    assert_eq!(
        last_run(stage).proxies,
        ["HTTP_PROXY=password", "NO_PROXY=a", "http_proxy=password", "no_proxy=b"]
    );
    let declared = target_with("FROM base\nARG http_proxy\nRUN x", &request);
    assert_eq!(history(&declared)[1], "RUN |1 http_proxy=password /bin/sh -c x");
}

#[test]
fn only_the_stages_that_the_target_needs_are_planned() {
    let text = "FROM a AS one\nFROM unused\nEXPOSE wrong\nFROM b AS Three\nENV A=1\nRUN x\n\
                FROM one AS four\nCOPY --from=2 a b\nRUN --mount=from=c,target=/c x\nFROM later";
    let request = BuildRequest {
        target: Some("FOUR".into()),
        no_cache_stages: strings(&["three"]),
        ..Default::default()
    };
    let (plan, rounds) = plan_with(text, &request).unwrap();
    assert_eq!(rounds, [["a", "b", "c"]]);
    assert_eq!(
        plan.stages
            .iter()
            .map(|(index, stage)| (*index, stage.ignores_cache))
            .collect::<Vec<_>>(),
        [(0, false), (2, true), (3, false)]
    );
    assert_eq!(plan.stages[&3].base, Origin::Stage(0));
    let [env, run] = [0, 1].map(|index| &plan.stages[&2].steps[index].step);
    assert_eq!((env.number, env.position), (3, None));
    assert_eq!(
        (run.number, run.total, run.position, run.stage.as_str(), run.line),
        (4, 7, Some((2, 2)), "three", 6)
    );

    let request = BuildRequest {
        target: Some("five".into()),
        ..BuildRequest::default()
    };
    assert!(
        plan_with(text, &request)
            .unwrap_err()
            .message
            .starts_with("target stage \"five\" could not be found")
    );
}

#[test]
fn triggers_run_once_before_the_stage_and_may_need_more_images() {
    let text = "FROM triggers AS one\nONBUILD USER ${A:?}\nFROM one";
    let (plan, rounds) = plan_with(text, &BuildRequest::default()).unwrap();
    assert_eq!(rounds, [["triggers"], ["tools"]]);
    assert_eq!(
        history(&plan.stages[&0]),
        ["ENV A=env", "COPY --from=tools /a /a", "ONBUILD USER ${A:?}"]
    );
    assert_eq!(plan.stages[&0].steps[0].step.text, "ONBUILD ENV A=$BASE");
    assert_eq!(
        (history(&plan.stages[&1]), plan.stages[&1].steps[0].step.line),
        (vec!["USER env"], 3)
    );
    assert_eq!(plan.stages[&1].config.config.on_build, None);
}

#[test]
fn named_contexts_replace_images_and_stages() {
    let contexts = [
        ("alpine", NamedContext::Image("other".into())),
        ("files", NamedContext::Session("local".into())),
    ];
    let contexts = contexts
        .into_iter()
        .map(|(name, context)| (name.to_owned(), context))
        .collect();
    let request = BuildRequest {
        contexts,
        ..BuildRequest::default()
    };
    let text = "FROM unused AS files\nFROM docker.io/library/alpine:latest\nCOPY --from=files b/*.c a /\n\
                COPY --parents src/**/*.rs /\nRUN --mount=src=./d,dst=/d x";
    let (plan, rounds) = plan_with(text, &request).unwrap();
    assert_eq!(rounds, [["other"]]);
    assert_eq!(plan.context_paths(Some("local")), ["a", "b/*.c"]);
    assert_eq!(plan.context_paths(None), ["d", "src"]);

    let (plan, _) = plan_with("FROM files\nCOPY --from=files a /", &request).unwrap();
    assert_eq!(
        plan.stages[&0].steps[0].action,
        Action::Copy(CopyFiles::everything(Origin::Context(Some("local".into()))))
    );
    assert!(plan.context_paths(Some("local")).is_empty());
}

#[test]
fn instructions_set_the_configuration() {
    let body = "ENV A=\"a b\" BASE=new\nENV OLD  c \"d\"\nLABEL \"k 1\"=v\nARG PORTS=\"80 53/UDP\"\nEXPOSE $PORTS 81-82 8080:80\n\
                VOLUME [\"/v\", \"/$BASE\"]\nWORKDIR /a\nWORKDIR ../b/\nUSER u:g\nSTOPSIGNAL SIGINT\nMAINTAINER me\n\
                HEALTHCHECK --interval=1m --retries=2 CMD check $A\nSHELL [\"bash\", \"-ec\"]\nENTRYPOINT run $A";
    let request = BuildRequest {
        labels: BTreeMap::from([("k 1".into(), "given".into())]),
        ..BuildRequest::default()
    };
    let image = target_with(&format!("FROM base\n{body}"), &request).config;
    let config = image.config;
    assert_eq!(config.env, ["PATH=/bin", "BASE=new", "A=a b", "OLD=c d"]);
    assert_eq!(config.labels["k 1"], "given");
    assert_eq!(config.exposed_ports, ["53/udp", "80/tcp", "81/tcp", "82/tcp"]);
    assert_eq!(config.volumes, ["/new", "/v"]);
    assert_eq!(
        [config.working_dir, config.user, config.stop_signal, image.author],
        ["/b", "u:g", "SIGINT", "me"]
    );
    let check = config.healthcheck.unwrap();
    assert_eq!(
        (check.test, check.interval, check.retries),
        (strings(&["CMD-SHELL", "check $A"]), 60_000_000_000, 2)
    );
    assert_eq!(
        (config.entrypoint, config.cmd),
        (Some(strings(&["bash", "-ec", "run $A"])), None)
    );

    assert_eq!(
        target("CMD [\"own\"]\nENTRYPOINT []").config.config.cmd,
        Some(strings(&["own"]))
    );
    assert_eq!(
        target("HEALTHCHECK NONE").config.config.healthcheck.unwrap().test,
        ["NONE"]
    );
}

#[test]
fn run_heredocs_become_a_command_or_a_script() {
    assert_eq!(last_run(target("RUN <<-A\n\techo $B\n\tA")).args[2], "echo $B\n");
    assert_eq!(last_run(target("RUN <<A cat >a\nb\nA")).args[2], "<<A cat >a\nb\nA");
    let run = last_run(target("RUN --network=none <<A\n#!/bin/awk -f\nA"));
    assert_eq!(
        (run.args, run.script.unwrap().as_str()),
        (strings(&["/dev/pipes/A"]), "#!/bin/awk -f\n")
    );
    assert_eq!(run.network, Network::None);
}

#[test]
fn mounts_have_dockers_defaults() {
    let run = last_run(target(
        "WORKDIR /w\nRUN --mount=target=. --mount=type=cache,dst=$BASE,sharing=locked,uid=7 --mount=type=tmpfs,target=/t,size=2MiB \
         --mount=type=secret,id=a/b --mount=type=secret,id=c,env=C,required --mount=type=secret,target=d,mode=0444 x",
    ));
    let cache = CacheMount {
        id: "/w/env".into(),
        is_exclusive: true,
        seed: None,
        owner: (7, 0),
        mode: 0o755,
    };
    let mounts: Vec<_> = run
        .mounts
        .into_iter()
        .map(|mount| (mount.target, mount.writable, mount.kind))
        .collect();
    assert_eq!(
        mounts,
        [
            (
                "/w".to_owned(),
                false,
                MountKind::Bind {
                    from: Origin::Context(None),
                    source: String::new()
                }
            ),
            ("/w/env".to_owned(), true, MountKind::Cache(cache)),
            ("/t".to_owned(), true, MountKind::Tmpfs { size: Some(2 << 20) }),
        ]
    );
    let secrets = run.secrets.iter().map(|secret| {
        (
            secret.id.as_str(),
            secret.target.as_deref(),
            secret.is_required,
            secret.mode,
        )
    });
    assert_eq!(
        secrets.collect::<Vec<_>>(),
        [
            ("a/b", Some("/run/secrets/b"), false, 0o400),
            ("c", None, true, 0o400),
            ("d", Some("/w/d"), false, 0o444)
        ]
    );
}

#[test]
fn copy_sources_and_destinations_are_normalized() {
    let files = |path: &str, include: Option<&str>, unpack| CopySource::Files {
        query: Query {
            path: path.into(),
            include: include.map(Into::into),
            excludes: Vec::new(),
        },
        unpack,
    };
    let copy = last_copy("WORKDIR /w\nCOPY --chown=$BASE --chmod=$NONE --link ../a ./b/ .");
    assert_eq!(copy.sources, [files("a", None, false), files("b", None, false)]);
    assert_eq!((copy.destination.as_str(), copy.into_directory), ("/w", true));
    assert_eq!((copy.chown.as_deref(), copy.chmod), (Some("env"), None));
    assert_eq!(
        last_copy("COPY --parents ./a/b c/./d/* /").sources,
        [files("", Some("a/b"), false), files("c", Some("d/*"), false)]
    );

    let add = last_copy("ADD a.tar http://host/b.tar <<A <<'B' dir\n'$BASE'\nA\n$BASE\nB");
    assert!(!add.into_directory);
    assert_eq!(
        add.sources,
        [
            files("a.tar", None, true),
            CopySource::Url {
                url: "http://host/b.tar".into(),
                checksum: None,
                unpack: false
            },
            CopySource::Heredoc {
                name: "A".into(),
                text: "'env'\n".into()
            },
            CopySource::Heredoc {
                name: "B".into(),
                text: "$BASE\n".into()
            },
        ]
    );
}

#[test]
fn invalid_and_unsupported_instructions_are_refused_with_their_line() {
    let checksum = format!("ADD --checksum=sha256:{} a /", "0".repeat(64));
    let invalid = [
        ("FROM $NONE", "base name ($NONE) should not be blank"),
        ("ENV A", "ENV must have two arguments"),
        ("ENV A=1 B", "can't find = in \"B\""),
        ("LABEL =1", "names can not be blank"),
        ("EXPOSE 70000", "invalid containerPort: 70000"),
        ("EXPOSE 1/x", "invalid proto: x"),
        ("VOLUME $NONE", "empty string"),
        ("STOPSIGNAL SIGNONE", "invalid signal: SIGNONE"),
        ("HEALTHCHECK --timeout=1ns CMD a", "cannot be less than 1ms"),
        ("COPY --from=0 a b", "needs to be defined before"),
        ("COPY --from=$BASE a b", "variable expansion is not supported"),
        ("COPY --exclude=[ a b", "syntax error in pattern"),
        ("COPY http://host/a b", "can't be a URL for COPY"),
        (&checksum, "checksum requires"),
        ("RUN --network=host x", "network.host is not allowed"),
        (
            "RUN --mount=type=tmpfs,target=/a,uid=1 x",
            "unexpected key 'uid' for mount type 'tmpfs'",
        ),
        ("RUN --mount=type=cache x", "invalid mount target"),
        ("RUN --mount=type=cache,target=/a,source=b x", "needs from="),
        ("RUN --mount=type=ssh,source=a x", "unexpected key 'source'"),
        ("ADD https://host/a.git#-x /", "is not a ref"),
        ("RUN --mount=target=/a/.. x", "invalid mount target"),
    ];
    let unsupported = [
        ("RUN --security=insecure x", "--security=insecure"),
        ("RUN --device=a x", "--device"),
    ];
    for (cases, kind) in [
        (&invalid[..], ErrorKind::Invalid),
        (&unsupported[..], ErrorKind::Unsupported),
    ] {
        for (instruction, reason) in cases {
            let error = plan_with(&format!("FROM base\n{instruction}"), &BuildRequest::default()).unwrap_err();
            assert!(error.message.contains(reason), "{instruction}: {error}");
            assert_eq!((error.kind, error.line), (kind, Some(2)), "{instruction}");
        }
    }
}

#[test]
fn changes_edit_only_the_configuration() {
    let mut image = image(&ImageName {
        name: "base".into(),
        platform: None,
    });
    apply_changes(
        &mut image,
        &strings(&["ENV A=$BASE\nexpose 80", "CMD [\"a\"]", "ENTRYPOINT [\"b\"]"]),
    )
    .unwrap();
    assert_eq!(
        (image.config.env[2].as_str(), image.config.exposed_ports[0].as_str()),
        ("A=env", "80/tcp")
    );
    assert_eq!(
        (&image.config.cmd, &image.config.entrypoint),
        (&Some(strings(&["a"])), &Some(strings(&["b"])))
    );
    assert_eq!(
        apply_changes(&mut image, &strings(&["run x"])).unwrap_err().message,
        "RUN is not a valid change command"
    );
}

#[test]
fn a_short_dockerfile_cannot_multiply_a_large_value() {
    // `a` has 1 MiB.
    let large = format!(
        "FROM scratch AS large\nARG a={}\n{}",
        "x".repeat(1 << 10),
        "ARG a=$a$a\n".repeat(10)
    );
    let plan = |text: &str| plan_with(&format!("{large}{text}"), &BuildRequest::default());
    plan("RUN x\nFROM large\nRUN y").unwrap();
    let chained = (1..2000)
        .map(|stage| format!("FROM s{} AS s{stage}\nUSER a\n", stage - 1))
        .collect::<Vec<_>>();
    for text in [
        "RUN x\n".repeat(200),
        "FROM large\n".repeat(200),
        format!("LABEL{}", " b=$a".repeat(200)),
        format!("ARG{}", " a".repeat(200)),
        format!("COPY --exclude=$a{} /", " b".repeat(200)),
        format!("COPY{} b /", " --exclude=$a".repeat(5)),
        format!("USER {}{}", "${b/$a/".repeat(5), "}".repeat(5)),
        format!("WORKDIR $a\nRUN{} x", " --mount=type=tmpfs,target=b".repeat(200)),
        format!("FROM scratch AS ports\nEXPOSE 1-65535\n{}", "FROM ports\n".repeat(200)),
        format!("FROM scratch AS s0\n{}", chained.concat()),
    ] {
        let error = plan(&text).map(drop).unwrap_err();
        assert!(
            error.message.contains("more than 128 MiB of memory") && error.line.is_some(),
            "{text:.40}: {error}"
        );
    }
}

#[test]
fn a_long_dockerfile_with_many_variables_fits_in_memory() {
    let variables = (0..200)
        .map(|name| format!("ENV V{name}={}\n", "x".repeat(100)))
        .collect::<Vec<_>>();
    assert_eq!(
        target(&(variables.concat() + &"RUN x\n".repeat(1000))).steps.len(),
        1200
    );
}

#[test]
fn a_declaration_without_a_value_prefers_the_global_one() {
    let stage = target_with(
        "ARG V=g\nFROM base AS a\nARG V=s\nFROM a\nLABEL a=$V\nARG V\nLABEL b=$V",
        &BuildRequest::default(),
    );
    assert_eq!(stage.config.config.labels.values().collect::<Vec<_>>(), ["s", "g"]);
}

#[test]
fn a_named_context_replaces_a_stage_however_it_is_reached() {
    let contexts = BTreeMap::from([("base".to_owned(), NamedContext::Image("other".into()))]);
    for target in [Some("base".to_owned()), None] {
        let request = BuildRequest {
            contexts: contexts.clone(),
            target,
            ..BuildRequest::default()
        };
        let (plan, rounds) =
            plan_with("FROM unused AS Base\nRUN x\nFROM scratch\nCOPY --from=0 a b", &request).unwrap();
        assert_eq!(rounds, [["other"]]);
        assert!(plan.stages[&0].steps.is_empty());
    }
}

#[test]
fn a_repeated_stage_name_means_the_latest_stage() {
    let request = BuildRequest {
        target: Some("a".into()),
        ..BuildRequest::default()
    };
    let stage = target_with("FROM x AS a\nFROM a AS a\nFROM a AS a\nFROM y", &request);
    assert_eq!(stage.base, Origin::Stage(1));
}

#[test]
fn odd_spellings_that_buildkit_accepts_are_planned() {
    let stage = target(
        "EXPOSE 80/\nARG A=1 # it's new\nRUN []\nWORKDIR /w$A\n\
         RUN --mount=type=bind,id=a --mount=type=cache,target=/c,sharing=Locked,from=tools,source=/d x",
    );
    assert_eq!(stage.config.config.exposed_ports, ["80/tcp"]);
    let run = last_run(stage);
    assert_eq!(run.mounts[0].target, "/w1");
    assert_eq!(run.sources().map(|(_, path)| path).collect::<Vec<_>>(), ["", "d"]);
}

#[test]
fn ssh_mounts_are_numbered_and_the_first_is_the_default_agent() {
    let run = last_run(target("RUN --mount=type=ssh --mount=type=ssh,id=b,required,mode=666 x"));
    let mounts: Vec<_> = run
        .ssh
        .iter()
        .map(|mount| (mount.id.as_str(), mount.target.as_str(), mount.is_required, mount.mode))
        .collect();
    assert_eq!(
        mounts,
        [
            ("default", "/run/buildkit/ssh_agent.0", false, 0o600),
            ("b", "/run/buildkit/ssh_agent.1", true, 0o666)
        ]
    );
    assert_eq!(run.env.last().unwrap(), "SSH_AUTH_SOCK=/run/buildkit/ssh_agent.0");
}

#[test]
fn credentials_in_a_url_stay_out_of_the_output_and_the_history() {
    let stage = target("ADD https://me:hidden@host/a.git#v1 /a\nADD [\"http://hidden@host/b\", \"/b\"]");
    assert_eq!(
        history(&stage),
        ["ADD https://host/a.git#v1 /a", "ADD http://host/b /b"]
    );
    assert!(stage.steps.iter().all(|planned| !planned.step.text.contains("hidden")));
}
