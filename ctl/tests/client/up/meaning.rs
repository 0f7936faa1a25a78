//! Under `shoal up`, a value means what it means to Compose. `stack deploy` keeps Swarm's meaning.

use serde_json::json;

use super::{Outcome, run};

const DEPLOY: &str = "stack deploy -d -c ../compose.yaml shop";

/// Runs a command for a project with one service that has these keys.
fn with_keys(keys: &str, command: &str) -> Outcome {
    run(
        &[("compose.yaml", &format!("services: {{web: {{image: web, {keys}}}}}"))],
        command,
    )
}

#[test]
fn commands_are_split_as_compose_splits_them() {
    for (command, words) in [
        (r#"a "b\nc" d\te #f"#, json!(["a", "b\nc", "d\te", "#f"])),
        (
            r#"`a b` $$(c "d") "" "e && f""#,
            json!(["`a b`", "$(c \"d\")", "", "e && f"]),
        ),
        (r#"a ''b\n"''"#, json!(["a", "b\\n\""])),
    ] {
        let sent = with_keys(&format!("command: '{command}'"), "up");
        assert_eq!(sent.container(0)["Args"], words, "{command}");
        assert_eq!(sent.stderr, "");
    }
    let cut = with_keys("command: a 2>b && c", "up");
    assert_eq!(cut.container(0)["Args"], json!(["a"]));
    assert!(
        cut.stderr.contains("services.web.command ends at its first unquoted"),
        "{}",
        cut.stderr
    );
    assert_eq!(
        with_keys("command: 'a && b #c'", DEPLOY).container(0)["Args"],
        json!(["a", "&&", "b"])
    );
    for empty in ["entrypoint: []", "entrypoint: ''"] {
        assert_eq!(with_keys(empty, "up").container(0)["Command"], json!([""]));
        assert!(with_keys(empty, DEPLOY).container(0)["Command"].is_null());
    }
}

#[test]
fn an_env_file_sees_the_caller_the_service_and_earlier_files() {
    let files = [
        (
            "compose.yaml",
            "services: {web: {image: web, env_file: [a.env, b.env], environment: [OWN=1, GONE]}}",
        ),
        (".env", "OUTER=2"),
        ("a.env", "OUTER\nABSENT\nA=$OWN\nGONE=3"),
        ("b.env", "B=$A$OUTER\nOWN=4"),
    ];
    assert_eq!(
        run(&files, "up").container(0)["Env"],
        json!(["A=1", "B=12", "GONE", "OUTER=2", "OWN=1"])
    );
}

#[test]
fn braces_are_text_unless_they_were_written_for_the_swarm() {
    let keys =
        r#"environment: {A: '{{range .Report}}{{end}}', B: 'n{{ .Task.Slot }}', C: '{{"{{"}}.Name}}', D: '{{{'}"#;
    let sent = with_keys(keys, "up");
    let expected = [
        r#"A={{"{{"}}range .Report}}{{"{{"}}end}}"#,
        "B=n{{ .Task.Slot }}",
        r#"C={{"{{"}}.Name}}"#,
    ];
    assert_eq!(
        sent.container(0)["Env"],
        json!([expected[0], expected[1], expected[2], r#"D={{"{{"}}{"#])
    );
    assert!(
        sent.stderr.contains("Expanding B of service myshop_web"),
        "{}",
        sent.stderr
    );
    assert_eq!(
        with_keys(keys, DEPLOY).container(0)["Env"][0],
        "A={{range .Report}}{{end}}"
    );
}

#[test]
fn a_file_adds_to_what_it_includes() {
    let main = "
include: [app/inner.yaml]
services:
  web: {environment: [B=2], ports: !override ['81:80'], labels: {own: main}}";
    let files = [
        ("compose.yaml", main),
        (
            "app/inner.yaml",
            "services: {web: {image: web, environment: {A: }, ports: ['80:80'], label_file: labels}}",
        ),
        ("app/.env", "A=inner"),
        ("app/labels", "own=file\nother='a b'"),
    ];
    let sent = run(&files, "up");
    assert_eq!(sent.container(0)["Env"], json!(["A=inner", "B=2"]));
    assert_eq!(sent.container(0)["Labels"]["own"], "main");
    assert_eq!(sent.container(0)["Labels"]["other"], "a b");
    assert_eq!(sent.spec(0)["EndpointSpec"]["Ports"].as_array().unwrap().len(), 1);
    assert_eq!(sent.spec(0)["EndpointSpec"]["Ports"][0]["PublishedPort"], 81);
}

#[test]
fn an_override_file_is_merged_by_the_rules_of_compose() {
    let main = "
services:
  web:
    image: web
    command: serve
    extra_hosts: ['a:10.0.0.1']
    networks: {default: {aliases: [one]}}
    devices: ['/dev/a:/dev/x']
    configs: [{source: old, target: /site}, {source: new, target: /kept}]
configs: {old: {content: a}, new: {content: b}}
networks: {default: {enable_ipv6: true, ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.9}]}}}";
    let overlay = "
services:
  web:
    command:
    extra_hosts: {a: [10.0.0.2]}
    networks: {default: {aliases: [two]}}
    devices: ['/dev/b:/dev/x']
    configs: [{source: new, target: /site, mode: '440'}]
networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24, ip_range: 10.9.0.128/25}]}}}";
    let sent = run(&[("compose.yaml", main), ("compose.override.yaml", overlay)], "up");
    let container = sent.container(0);
    assert!(container["Args"].is_null());
    assert_eq!(container["Hosts"], json!(["10.0.0.1 a", "10.0.0.2 a"]));
    assert_eq!(container["Labels"]["shoal.devices"], "/dev/b:/dev/x");
    let configs = container["Configs"].as_array().unwrap().iter();
    let configs: Vec<_> = configs
        .map(|config| json!([config["ConfigName"], config["File"]["Name"], config["File"]["Mode"]]))
        .collect();
    assert_eq!(
        configs,
        [
            json!(["myshop_new", "/kept", 0o444]),
            json!(["myshop_new", "/site", 0o440])
        ]
    );
    assert_eq!(
        sent.spec(0)["TaskTemplate"]["Networks"][0]["Aliases"],
        json!(["one", "two", "web"])
    );
    let network = &sent.release["Networks"][0];
    assert_eq!(network["EnableIPv6"], true);
    let subnet = json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.9"});
    assert_eq!(network["IPAM"]["Config"], json!([subnet]));
}

#[test]
fn volumes_from_copies_the_mounts_and_waits_for_their_owner() {
    let main = "
services:
  web: {image: web, volumes_from: ['app:ro'], volumes: ['old:/b', 'own:/b/']}
  app: {image: app, volumes: ['data:/a', 'data:/b']}
volumes: {data: , old: , own: }";
    let sent = run(&[("compose.yaml", main)], "up");
    let mounts = sent.container(0)["Mounts"].as_array().unwrap().iter();
    let mounts: Vec<_> = mounts
        .map(|mount| json!([mount["Source"], mount["Target"], mount["ReadOnly"] == true]))
        .collect();
    assert_eq!(
        mounts,
        [json!(["myshop_data", "/a", true]), json!(["myshop_own", "/b/", false])]
    );
    assert_eq!(sent.spec(0)["Labels"]["shoal.depends-on"], "app");
    let anonymous = run(&[("compose.yaml", &main.replace("data:/a", "/a"))], "up");
    assert!(
        anonymous.stderr.contains("\"app:ro\" would share anonymous volumes"),
        "{}",
        anonymous.stderr
    );
}

#[test]
fn the_directory_that_a_volume_binds_is_relative_to_the_project() {
    let main = "
services: {web: {image: web, volumes: ['data:/a']}}
volumes: {data: {driver: local, driver_opts: {type: none, o: bind, device: ./app}}}";
    let sent = run(&[("compose.yaml", main)], "up");
    let device = sent.container(0)["Mounts"][0]["VolumeOptions"]["DriverConfig"]["Options"]["device"]
        .as_str()
        .unwrap();
    assert!(device.starts_with('/') && device.ends_with("/app"), "{device}");
}

#[test]
fn pull_policy_decides_whether_a_registry_is_asked_unless_the_flag_does() {
    for (policy, command, lookups) in [
        ("always", "up", 1),
        ("never", "up", 0),
        ("never", "up --pull always", 1),
    ] {
        let sent = with_keys(&format!("pull_policy: {policy}"), command);
        assert_eq!(sent.targets("/distribution").len(), lookups, "{policy}, {command}");
        assert_eq!(sent.stderr, "");
    }
}

#[test]
fn keys_that_tune_are_applied_or_reported_and_those_that_protect_are_refused() {
    let keys = "cpu_quota: 50000, mem_limit: 8m, memswap_limit: 12m, cpu_shares: 2, runtime: nvidia, gpus: all";
    let sent = with_keys(keys, "up");
    let resources = &sent.spec(0)["TaskTemplate"]["Resources"];
    assert_eq!(
        json!([resources["Limits"]["NanoCPUs"], resources["SwapBytes"]]),
        json!([500_000_000, 4 << 20])
    );
    assert!(
        sent.stderr.contains("do not support: services.web.cpu_shares\n"),
        "{}",
        sent.stderr
    );
    let misspelt = with_keys("volumes: ['/etc/localtime:/a:roz']", "up");
    assert!(
        misspelt.stderr.contains("roz in services.web.volumes"),
        "{}",
        misspelt.stderr
    );
    assert!(with_keys("cpu_shares: 2", DEPLOY).release.is_null());
    for (keys, expected) in [
        ("runtime: runsc", "Shoal has no runtime \"runsc\""),
        ("runtime: nvidia", "add `gpus: all`"),
        ("memswap_limit: 8m", "set mem_limit"),
        ("volumes_from: ['container:x']", "is not SERVICE or SERVICE:ro"),
        ("security_opt: ['seccomp:absent.json']", "absent.json"),
    ] {
        let refused = with_keys(keys, "up");
        assert!(
            refused.release.is_null() && refused.stderr.contains(expected),
            "{keys}: {}",
            refused.stderr
        );
    }
    let files = [
        (
            "compose.yaml",
            "services: {web: {image: web, security_opt: [seccomp=p]}}",
        ),
        ("p", "{ }"),
    ];
    assert_eq!(
        run(&files, "up").container(0)["Privileges"]["Seccomp"],
        json!({"Mode": "custom", "Profile": "e30="})
    );
}

#[test]
fn a_key_that_a_swarm_refuses_gets_a_valid_name_and_stays_the_host_name() {
    let long = "a".repeat(70);
    let main = format!("services: {{app.test: {{image: a}}, {long}: {{image: a, links: [app.test]}}}}");
    let sent = run(&[("compose.yaml", &main)], "up");
    let name = sent.spec(0)["Name"].as_str().unwrap();
    assert!(name.starts_with("myshop_app-test-"), "{name}");
    assert_eq!(
        sent.spec(0)["TaskTemplate"]["Networks"][0]["Aliases"],
        json!(["app.test"])
    );
    assert_eq!(sent.spec(1)["Name"].as_str().unwrap().len(), 63);
    assert_eq!(sent.spec(1)["Labels"]["shoal.depends-on"], name["myshop_".len()..]);
    assert_eq!(
        run(&[("compose.yaml", &main)], "up app.test").release["Services"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn only_compose_up_lets_a_service_without_a_restart_policy_complete() {
    let policy = |keys, command| with_keys(keys, command).spec(0)["TaskTemplate"]["RestartPolicy"]["Condition"].clone();
    assert_eq!(policy("mem_limit: 8m", "compose up"), "on-failure");
    assert!(policy("mem_limit: 8m", "up").is_null());
    assert_eq!(policy("restart: always", "up"), "any");
    assert_eq!(policy("deploy: {restart_policy: {condition: no}}", "up"), "none");
    assert!(policy("deploy: {replicas: 2}", "compose up").is_null());
    assert!(policy("", DEPLOY).is_null());
}

#[test]
fn expansion_is_bounded_on_every_path() {
    let doubling = |lines: usize| -> String {
        let rest: String = (1..lines)
            .map(|line| format!("V{line}=$V{0}$V{0}\n", line - 1))
            .collect();
        format!("V0=x\n{rest}")
    };
    // V20 has 1 MiB.
    let many = |entry: &str| {
        (0..70)
            .map(|index| entry.replace('#', &index.to_string()))
            .collect::<String>()
    };
    let services = |entry: &str| format!("services: {{base: {{image: a, labels: [a=$V20]}}, {}}}", many(entry));
    for (main, lines) in [
        (services(""), 61),
        (services("s#: {image: a, command: $V20},"), 21),
        (services("s#: {image: a, environment: [V20]},"), 21),
        (services("s#: {image: a, env_file: use.env},"), 21),
        (services("s#: {image: a, label_file: .env},"), 21),
        (services("s#: {extends: base},"), 21),
        (format!("include: [{}]", many("empty.yaml,")), 21),
    ] {
        let variables = doubling(lines);
        let files = [
            ("compose.yaml", &*main),
            (".env", &variables),
            ("use.env", "V20"),
            ("empty.yaml", ""),
        ];
        let refused = run(&files, "up");
        assert!(
            refused.stderr.contains("expand to more than 64 MiB"),
            "{main}: {}",
            refused.stderr
        );
    }
}
