//! Tests that every key of a stack file is applied or reported, and that values mean what they mean to Docker.

use std::path::Path;

use serde_json::{Value, json};

use super::tests::{error_text, stack};
use super::{Base, Dialect, StackContext, ignored_tag, merged, parse, read, replaced_keys};

/// Returns a file with one service that has these keys.
fn file(keys: &str) -> String {
    format!("services: {{web: {{image: web, {keys}}}}}\nsecrets: {{key: {{file: key}}}}\n")
}

fn task(keys: &str) -> Value {
    json!(stack(&file(keys), |_| None).unwrap().services[0].spec.task_template)
}

fn container(keys: &str) -> Value {
    task(keys)["ContainerSpec"].take()
}

#[test]
fn unknown_keys_are_refused_at_every_depth() {
    for (text, location) in [
        (
            file("volumes: [{type: bind, source: /a, target: /a, bogus: 1}]"),
            "services.web.volumes[0]",
        ),
        (
            file("volumes: [/a, {type: volume, target: /b, volume: {bogus: 1}}]"),
            "services.web.volumes[1].volume",
        ),
        (file("ports: [{target: 80, bogus: 1}]"), "services.web.ports[0]"),
        (file("secrets: [{source: key, bogus: 1}]"), "services.web.secrets[0]"),
        (file("networks: {default: {bogus: }}"), "services.web.networks.default"),
        (file("logging: {bogus: 1}"), "services.web.logging"),
        (
            file("ulimits: {nofile: {soft: 1, hard: 2, bogus: 3}}"),
            "services.web.ulimits.nofile",
        ),
        (file("") + "networks: {back: {bogus: 1}}", "networks.back"),
        (
            file("") + "networks: {back: {ipam: {config: [{bogus: 1}]}}}",
            "networks.back.ipam.config[0]",
        ),
        (
            file("") + "volumes: {data: {external: {name: a, bogus: 1}}}",
            "volumes.data.external",
        ),
        (file("") + "configs: {site: {file: a, bogus: 1}}", "configs.site"),
    ] {
        assert_eq!(
            error_text(&text),
            format!("unknown key \"bogus\" in {location}: correct or remove it")
        );
    }
}

#[test]
fn hooks_become_container_labels() {
    let full = "{command: chown -R 'a b' /d, user: 0, privileged: true, working_dir: /w, environment: {A: 1}}";
    let labels = container(&format!(
        "post_start: [{full}], pre_stop: [{{command: [a]}}, {{command: b}}]"
    ))["Labels"]
        .take();
    let hooks = |key: &str| serde_json::from_str::<Value>(labels[key].as_str().unwrap()).unwrap();
    let command = ["chown", "-R", "a b", "/d"];
    assert_eq!(
        hooks("shoal.post-start"),
        json!([{"command": command, "user": "0", "privileged": true, "working_dir": "/w", "environment": ["A=1"]}])
    );
    assert_eq!(hooks("shoal.pre-stop"), json!([{"command": ["a"]}, {"command": ["b"]}]));
    assert!(error_text(&file("pre_stop: [{user: root}]")).contains("each entry needs a command"));
    assert!(error_text(&file("pre_stop: [{command: a, image: b}]")).contains("unknown key \"image\""));
}

#[test]
fn devices_privileged_and_shm_size_become_container_labels() {
    let long = "{source: /dev/a, target: /dev/b, permissions: r}, {source: a.com/gpu=1, target: a.com/gpu=1, permissions: rwm}";
    let labels = &container(&format!(
        "privileged: yes, shm_size: 1.5k, devices: [/dev/fuse, a.com/gpu=0, {long}]"
    ))["Labels"];
    assert_eq!(
        (&labels["shoal.privileged"], &labels["shoal.shm-size"]),
        (&json!("true"), &json!("1536"))
    );
    assert_eq!(
        labels["shoal.devices"],
        "/dev/a:/dev/b:r,/dev/fuse,a.com/gpu=0,a.com/gpu=1"
    );
    assert_eq!(container("privileged: false, devices: []"), container(""));
    let error = error_text(&file("devices: [fuse]"));
    assert!(
        error.starts_with("services.web.devices: invalid device specification"),
        "{error}"
    );
}

#[test]
fn invalid_values_are_explained_in_the_terms_of_the_file() {
    for (keys, message) in [
        ("ports: 80", "ports: expected a list, found a single value"),
        (
            "environment: [{A: b}]",
            "environment[0]: expected a single value, found a mapping",
        ),
        (
            "environment: {A: [b]}",
            "environment.A: expected a single value, found a list",
        ),
        (
            "labels: a",
            "labels: expected a mapping or a list, found a single value",
        ),
        ("dns: [~]", "dns[0]: expected a single value, found nothing"),
        ("ports: [{published: 80}]", "ports[0]: target is missing"),
        (
            "ports: [{target: 80, mode: local}]",
            "ports[0].mode: invalid value \"local\": use one of ingress, host",
        ),
        (
            "volumes: [{type: volume, target: /a, read_only: maybe}]",
            "volumes[0].read_only: invalid value \"maybe\"",
        ),
        (
            "volumes: [{type: bind, target: /a}]",
            "volumes: the bind mount at /a has no source",
        ),
        ("volumes: ['/a:/b:readonly']", "volumes: unknown option \"readonly\""),
        ("volumes: ['${UNSET}:/b']", "volumes: invalid mount \":/b\""),
        (
            "secrets: [{source: key, mode: rw}]",
            "secrets[0].mode: invalid value \"rw\": expected an octal mode",
        ),
        ("tmpfs: '/run:uid=me'", "tmpfs: invalid option \"uid=me\""),
        ("restart: sometimes", "restart: invalid value \"sometimes\""),
        ("restart: 'on-failure:few'", "restart: invalid value \"on-failure:few\""),
    ] {
        let error = error_text(&file(keys));
        assert!(error.starts_with(&format!("services.web.{message}")), "{keys}: {error}");
    }
    assert_eq!(
        error_text(&(file("") + "volumes: [data]")),
        "volumes: expected a mapping, found a list"
    );
}

#[test]
fn keys_without_effect_are_reported() {
    let keys = "expose: [80], networks: {back: {ipv4_address: 10.0.0.9}}, volumes: ['/a:/a:z'], restart: always, \
                deploy: {restart_policy: {condition: any}, x-note: a}";
    let stack = stack(
        &(file(keys) + "networks: {back: {external: true, internal: true}}"),
        |_| None,
    )
    .unwrap();
    let expected = [
        "expose",
        "networks.back.internal",
        "services.web.networks.back.ipv4_address",
        "services.web.restart",
        "z in services.web.volumes",
    ];
    assert_eq!(Vec::from_iter(stack.ignored), expected);
}

#[test]
fn harmless_settings_are_reported_instead_of_refused() {
    for (keys, ignored) in [
        ("deploy: {mode: global, replicas: 2}", "services.web.deploy.replicas"),
        (
            "restart: any, deploy: {restart_policy: {condition: any}}",
            "services.web.restart",
        ),
        (
            "networks: {default: {gw_priority: 1}}",
            "services.web.networks.default.gw_priority",
        ),
        (
            "volumes: ['/a:/b:nocopy']",
            "volume options of the bind mount at /b in services.web.volumes",
        ),
        ("volumes: ['/a:/b:ro,noatime']", "noatime in services.web.volumes"),
        (
            "logging: {options: {max-size: }}",
            "services.web.logging.options.max-size",
        ),
        ("ulimits: {nofile: }", "services.web.ulimits.nofile"),
        ("tmpfs: '/run:noswap'", "noswap in services.web.tmpfs"),
    ] {
        assert_eq!(Vec::from_iter(stack(&file(keys), |_| None).unwrap().ignored), [ignored]);
    }
    let tagged = "services:\n  web:\n    image: !override web\n";
    assert_eq!(parse(tagged).unwrap(), json!({"services": {"web": {"image": "web"}}}));
    assert_eq!(
        ignored_tag(tagged).unwrap(),
        "line 3: tags such as !override have no effect in stack files"
    );
    assert_eq!(ignored_tag("a: !!str 1"), None);
}

#[test]
fn extensions_and_empty_sections_are_accepted() {
    let sections = "configs: []\nvolumes: {x-nfs: &nfs {type: nfs}, x-data: {driver_opts: *nfs, x-note: 1}}";
    let stack = stack(&(file("volumes: ['x-data:/a']") + sections), |_| None).unwrap();
    assert!(stack.ignored.is_empty());
    assert!(error_text(&(file("volumes: ['x-nfs:/a']") + sections)).contains("x-nfs, which is not declared"));
}

#[test]
fn a_cluster_volume_has_no_stack_prefix() {
    for (declaration, name) in [("{}", "data"), ("{external: true, name: other}", "other")] {
        let text = file("volumes: [{type: cluster, source: data, target: /a}]");
        let stack = stack(&format!("{text}volumes: {{data: {declaration}}}"), |_| None).unwrap();
        assert_eq!(
            json!(stack.services[0].spec.task_template)["ContainerSpec"]["Mounts"][0]["Source"],
            name
        );
    }
}

#[test]
fn keys_for_a_single_host_become_their_swarm_equivalents() {
    let services = |keys| stack(&file(keys), |_| None).unwrap().services;
    for (short, long) in [
        (
            "mem_limit: 1g, cpus: 0.5, pids_limit: 9",
            "deploy: {resources: {limits: {memory: 1g, cpus: 0.5, pids: 9}}}",
        ),
        (
            "mem_limit: 1g, deploy: {resources: {limits: {memory: 1024m}}}",
            "mem_limit: 1g",
        ),
        (
            "mem_reservation: 8m, scale: 0",
            "deploy: {replicas: 0, resources: {reservations: {memory: 8m}}}",
        ),
        ("pids_limit: -1", ""),
        (
            "platform: linux/arm64/v8",
            "deploy: {placement: {constraints: [node.platform.arch==aarch64]}}",
        ),
        (
            "gpus: all, devices: [/dev/fuse]",
            "devices: [/dev/fuse, nvidia.com/gpu=all]",
        ),
        (
            "gpus: [{count: 1}, {driver: amd, device_ids: [3]}]",
            "devices: [nvidia.com/gpu=0, amd.com/gpu=3]",
        ),
    ] {
        assert_eq!(services(short), services(long), "{short}");
    }
    assert_eq!(container("group_add: [video, 44]")["Groups"], json!(["video", "44"]));
    assert_eq!(
        container("dns_opt: [use-vc]")["DNSConfig"]["Options"],
        json!(["use-vc"])
    );
    assert!(error_text(&file("platform: wasi/wasm")).contains("unsupported platform \"wasi/wasm\""));
    assert!(error_text(&file("gpus: [{count: 1, device_ids: [0]}]")).contains("either count or device_ids"));
}

#[test]
fn a_file_takes_precedence_over_inline_content() {
    let stack = stack(&(file("") + "configs: {site: {file: a, content: b}}"), |_| None).unwrap();
    assert_eq!(stack.configs[0].source, super::DataSource::File("/stacks/a".into()));
    assert_eq!(Vec::from_iter(stack.ignored), ["configs.site.content"]);
}

#[test]
fn values_are_applied() {
    assert_eq!(
        task("logging: {options: {max-file: 3}}")["LogDriver"]["Options"],
        json!({"max-file": "3"})
    );
    assert_eq!(
        container("environment: [MODE=z, OTHER=1, MODE=a]")["Env"],
        json!(["MODE=a", "OTHER=1"])
    );
    assert_eq!(container("entrypoint: ['']")["Command"], json!([""]));
    assert_eq!(container("labels: {bare: }")["Labels"]["bare"], "");
    assert_eq!(
        container("healthcheck: {test: [CMD, sleep, 1]}")["Healthcheck"]["Test"],
        json!(["CMD", "sleep", "1"])
    );
    for mode in ["0640", "'0640'", "0o640", "'0o640'", "416"] {
        let container = container(&format!("secrets: [{{source: key, mode: {mode}}}]"));
        assert_eq!(container["Secrets"][0]["File"]["Mode"], 0o640, "{mode}");
    }
    let options = json!({"SizeBytes": 1024, "Mode": 0o750, "Options": [["exec"], ["uid", "33"], ["gid", "0"]]});
    assert_eq!(
        container("tmpfs: '/run:gid=0,uid=33,mode=750,exec,size=1k'")["Mounts"][0]["TmpfsOptions"],
        options
    );
    assert!(container("tmpfs: '/run:exec,noexec'")["Mounts"][0]["TmpfsOptions"].is_null());
}

#[test]
fn an_encrypted_option_without_a_value_is_kept() {
    let stack = stack(
        &(file("") + "networks: {default: {driver_opts: {encrypted: }}}"),
        |_| None,
    )
    .unwrap();
    assert_eq!(stack.networks[0].options["encrypted"], "");
}

#[test]
fn a_port_range_can_be_large() {
    let stack = stack(&file("ports: ['10000-20000:10000-20000/udp']"), |_| None).unwrap();
    assert_eq!(
        stack.services[0].spec.endpoint_spec.as_ref().unwrap().ports.len(),
        10_001
    );
}

#[test]
fn a_later_declaration_replaces_the_earlier_one() {
    let base =
        "services: {web: {image: web, secrets: [key], ports: ['53:1']}}\nsecrets: {key: {external: true, name: old}}";
    let overlay = "services: {web: {ports: ['53:2', '53:2/udp']}}\nsecrets: {key: {file: key}}";
    let documents = vec![parse(base).unwrap(), parse(overlay).unwrap()];
    assert_eq!(replaced_keys(&documents), ["secrets.key.external", "secrets.key.name"]);
    let document = merged(documents);
    assert_eq!(document["services"]["web"]["ports"], json!(["53:2", "53:2/udp"]));
    let stack = read(
        document,
        StackContext {
            stack: "shop",
            base: Base {
                directory: Path::new("/stacks"),
                home: None,
            },
            dialect: Default::default(),
            builds: false,
        },
    )
    .unwrap();
    assert_eq!(stack.secrets[0].spec.name, "shop_key");
    let check = |document: &Value| super::check(document, Dialect::Stack);
    assert!(
        check(&parse("services: {web: {labels: a}}").unwrap()).is_err(),
        "a merge would drop this value"
    );
    assert!(check(&parse("services: {web: {ulimits: {nofile: {soft: 1}}}}").unwrap()).is_ok());
    assert!(check(&parse("# empty").unwrap()).is_ok());
}

#[test]
fn line_endings_comments_and_document_markers_change_nothing() {
    let clean = "services:\n  web:\n    image: web\n    command: |\n      one\n      two\n";
    let variants = [
        clean.replace('\n', "\r\n"),
        format!("# note\n---\n{clean}---\n# end\n"),
        format!("{clean}...\n"),
    ];
    for text in variants {
        assert_eq!(parse(&text).unwrap(), parse(clean).unwrap(), "{text:?}");
    }
}

#[test]
fn yaml_errors_name_the_cause_and_the_line() {
    for (text, message) in [
        ("services:\n  a: 1\n  a: 2\n", "line 3: the key \"a\" is repeated"),
        ("services:\n  a: *base\n", "line 2: this alias has no anchor"),
        (
            "commit: 1234e567\n",
            "line 1: 1234e567 is read as a number that is not finite",
        ),
        ("a: 1\n---\nb: 2\n", ": a second document starts here"),
    ] {
        let error = error_text(text);
        assert!(
            error.starts_with("invalid YAML: line ") && error.contains(message),
            "{error}"
        );
    }
}

#[test]
fn aliases_are_limited_only_by_their_expanded_size() {
    let services: String = (0..300).map(|index| format!("  s{index}: *base\n")).collect();
    let text = format!("x-base: &base {{image: web}}\nservices:\n{services}");
    assert_eq!(stack(&text, |_| None).unwrap().services.len(), 300);

    let level = |at: usize| format!("x-{at}: &a{at} [{}]\n", format!("*a{}, ", at - 1).repeat(10));
    let bomb = format!("x-0: &a0 [a]\n{}", (1..10).map(level).collect::<String>());
    assert!(error_text(&bomb).contains("too large once its aliases are expanded"));
}
