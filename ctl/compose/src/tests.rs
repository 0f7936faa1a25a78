//! Tests of stack file conversion, with the full text of errors.

use std::path::Path;

use super::*;

pub(super) fn stack(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Stack, StackError> {
    let mut document = parse(text)?;
    expand(&mut document, variable, false)?;
    read(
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
}

pub(super) fn error_text(text: &str) -> String {
    let error = stack(text, |_| None).unwrap_err();
    let cause = std::error::Error::source(&error)
        .map(|cause| format!(": {cause}"))
        .unwrap_or_default();
    format!("{error}{cause}")
}

#[test]
fn converts_supported_keys() {
    let text = r#"
x-common: &common
  logging: {driver: json-file, options: {max-size: 1m}}
services:
  web:
    <<: *common
    image: "web:${TAG:-1}"
    ports: ["8080:80", "0.0.0.0:53:53/udp", {target: 443, published: "8443", mode: host}]
    networks: {front: , back: {aliases: [w]}}
    volumes: ["data:/data:ro", "./here:/there", {type: tmpfs, target: /tmp}]
    entrypoint: sh -c
    command: [serve, "--port", 80]
    environment: {DEBUG: "${DEBUG}", HOME: }
    env_file: ./web.env
    labels: {tier: front}
    user: 1000
    init: "true"
    healthcheck: {test: curl -f localhost, interval: 5s, retries: "4"}
    extra_hosts: ["db:10.0.0.5"]
    dns: 1.1.1.1
    cap_add: [net_admin]
    cap_drop: [ALL]
    ulimits: {nofile: {soft: 1024, hard: 2048}, nproc: 99}
    tmpfs: "/run:size=64m"
    secrets: [key, {source: outer, target: /outer, mode: 0400}]
    configs: [{source: site, target: /etc/site, uid: "5"}]
    ipc: host
    deploy:
      replicas: "${REPLICAS}"
      labels: [shoal.rebalance=true]
      resources: {reservations: {cpus: "0.25", memory: 64M}}
      placement: {constraints: [node.role == worker], preferences: [{spread: node.labels.rack}]}
      update_config: {delay: 10s, order: start-first}
  agent: {image: agent, networks: [outside], deploy: {mode: global}}
networks:
  front:
  back: {driver_opts: {encrypted: ""}, internal: "${INTERNAL:-yes}"}
  outside: {external: "${OUTSIDE:-true}", name: host}
  unused:
volumes: {data: {driver: nfs, driver_opts: {share: 1}}}
secrets: {key: {file: ./key, labels: [a=b]}, outer: {external: true, name: outer_v2}}
configs: {site: {name: site_v1, file: /etc/site.conf, template_driver: golang}}
"#;
    let stack = stack(text, |name| (name == "REPLICAS").then(|| "3".to_owned())).unwrap();
    let specs: Vec<&ServiceSpec> = stack.services.iter().map(|service| &service.spec).collect();
    insta::assert_snapshot!(serde_json::to_string_pretty(&specs).unwrap());
    assert_eq!(
        stack.services[0].env_files,
        [EnvFile {
            path: "/stacks/web.env".into(),
            is_required: true,
            is_raw: true
        }]
    );
    let networks: Vec<_> = stack
        .networks
        .iter()
        .map(|it| (it.name.as_str(), it.driver.as_str(), it.internal))
        .collect();
    assert_eq!(
        networks,
        [("shop_back", "overlay", true), ("shop_front", "overlay", false)]
    );
    let describe = |it: &StackSecretOrConfig| format!("{} {:?} {:?}", it.spec.name, it.spec.labels, it.source);
    assert_eq!(
        [describe(&stack.secrets[0]), describe(&stack.configs[0])],
        [
            r#"shop_key {"a": "b", "com.docker.stack.namespace": "shop"} File("/stacks/key")"#,
            r#"site_v1 {"com.docker.stack.namespace": "shop"} File("/etc/site.conf")"#,
        ]
    );
    assert_eq!(
        (stack.secrets.len(), stack.configs.len()),
        (1, 1),
        "external objects are not created"
    );
    assert_eq!(stack.ignored.iter().collect::<Vec<_>>(), ["ipc"]);
}

#[test]
fn scalars_are_parsed_as_docker_parses_them() {
    let text = r#"
services:
  web:
    image: web
    environment: {YES: yes, NO: no, ON: on, N: n, THOUSAND: 1e3, ONE: 1.0, HALF: 0.50, OCTAL: 010, TEXT: "1e3"}
    networks: [n]
    secrets: [y]
    read_only: yes
    restart: no
networks: {n: {internal: on}}
secrets: {y: {file: ./y}}
"#;
    let stack = stack(text, |_| None).unwrap();
    let template = &stack.services[0].spec.task_template;
    let container = template.container_spec.as_ref().unwrap();
    let variables = "HALF=0.5 N=n NO=no OCTAL=8 ON=on ONE=1 TEXT=1e3 THOUSAND=1000 YES=yes";
    assert_eq!(container.env.join(" "), variables);
    assert_eq!(
        (
            template.networks[0].target.as_str(),
            container.secrets[0].secret_name.as_str()
        ),
        ("shop_n", "shop_y")
    );
    assert_eq!((container.read_only, stack.networks[0].internal), (true, true));
    let restart = template.restart_policy.as_ref().map(|policy| policy.condition);
    assert_eq!(restart, Some(shoal_api::types::RestartCondition::None));
}

#[test]
fn errors_name_the_key_the_value_and_the_fix() {
    let service = |rest: &str| error_text(&format!("services:\n  web: {{image: x, {rest}}}"));
    let errors = [
        error_text("services: [a"),
        error_text("version: '3'"),
        error_text("service: {}"),
        error_text("services: {web: {deploy: {replicas: 1}}}"),
        error_text("services: {web: {image: \"${TAG}\"}}"),
        error_text("version: '4'\nservices: {web: {image: x}}"),
        service("cpu_shares: 5"),
        service("scale: 1, deploy: {replicas: 2}"),
        service("depoly: {}"),
        service("deploy: {replcias: 3}"),
        service("deploy: {replicas: three}"),
        service("deploy: {mode: single}"),
        service("deploy: {resources: {limits: {memory: 64X}}}"),
        service("deploy: {update_config: {delay: 10}}"),
        service("ports: ['80000:80']"),
        service("ports: ['127.0.0.1:8555:80']"),
        service("ports: ['[::1]:8555:80']"),
        service("ports: [{target: 80, published: 8555, host_ip: 127.0.0.1}]"),
        service("networks: [back]"),
        service("volumes: ['data:/data']"),
        service("volumes: [{type: disk, target: /data}]"),
        service("secrets: [key]"),
        service("command: \"say 'yes\""),
        service("extra_hosts: [db]"),
        error_text("services: {web: {image: x}}\nsecrets: {key: {}}"),
    ];
    insta::assert_snapshot!(errors.join("\n"));
}

#[test]
fn merges_values_that_use_different_syntaxes() {
    let base = r#"
services:
  web:
    networks: [one]
    dns: 1.1.1.1
    dns_search: [a.example]
    tmpfs: /a
    env_file: a.env
    extra_hosts: ["a:1.1.1.1"]
    logging: {driver: json-file, options: {max-size: 1m}}
"#;
    let overlay = r#"
services:
  web:
    networks: {one: {aliases: [j]}, two: {aliases: [k]}}
    dns: [2.2.2.2]
    dns_search: b.example
    tmpfs: /b
    env_file: [b.env]
    extra_hosts: {b: 2.2.2.2}
    logging: {driver: syslog}
"#;
    let merge = |first, second| merged(vec![parse(first).unwrap(), parse(second).unwrap()])["services"]["web"].take();
    let expected = serde_json::json!({
        "networks": {"one": {"aliases": ["j"]}, "two": {"aliases": ["k"]}},
        "dns": ["1.1.1.1", "2.2.2.2"],
        "dns_search": ["a.example", "b.example"],
        "tmpfs": ["/a", "/b"],
        "env_file": ["a.env", "b.env"],
        "extra_hosts": ["a:1.1.1.1", "b=2.2.2.2"],
        "logging": {"driver": "syslog"},
    });
    assert_eq!(merge(base, overlay), expected);
    let networks = &merge(overlay, base)["networks"];
    assert_eq!(*networks, expected["networks"], "in either order");
}

#[test]
fn later_files_override_earlier_ones() {
    let base = r#"
services:
  web:
    image: web:1
    command: [serve, --slow]
    environment: {LEVEL: 1, KEPT: here}
    ports: ["8080:80", "9090:90"]
    volumes: ["/srv/a:/data", "/srv/b:/more"]
    secrets: [{source: key, target: one}]
    networks: [front]
    deploy: {replicas: 2, labels: {a: 1}}
  labels: {image: api, user: me}
"#;
    let overlay = r#"
services:
  web:
    image: web:2
    command: serve
    environment: [LEVEL=2, NEW=there]
    ports: [{target: 81, published: 8080}]
    volumes: ["/srv/c:/data:ro"]
    secrets: [key]
    networks: [front, back]
    deploy: {labels: [b=2]}
  labels: {image: more}
"#;
    let document = merged(vec![
        parse(base).unwrap(),
        parse(overlay).unwrap(),
        parse("services:").unwrap(),
    ]);
    insta::assert_snapshot!(serde_saphyr::to_string(&document).unwrap());
}

#[test]
fn a_port_with_an_empty_target_is_an_error() {
    let error = error_text("services: {web: {image: web, ports: [{target: '${UNSET}'}]}}");
    assert!(error.contains("port"), "{error}");
}

#[test]
fn unusual_numbers_keep_their_meaning() {
    let document = parse("pin: 089\nmask: 0X1F\nlong: 123456789012345678901234567890").unwrap();
    assert_eq!(document["pin"], 89);
    assert_eq!(document["mask"], "0X1F");
    assert!(document["long"].is_f64());
}
