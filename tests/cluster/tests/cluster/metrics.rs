//! The daemon's Prometheus metrics, and the stack, alert rules and Grafana dashboard in `deploy/monitoring`.
//!
//! The stack is deployed as shipped, except that its intervals are shorter and its images are replaced. Debian's
//! Prometheus is mounted into a busybox container. Grafana is not run: busybox reads its files, and the test sends the
//! dashboard's queries.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{Client, Swarm, binary, http_get, in_netns, run, run_ok, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The index of the host that runs Prometheus.
const OBSERVER: usize = 2;
const MANUAL: &str = "../../docs/reference/metrics.md";
/// A label value with every character that the exposition formats escape.
const AWKWARD: &str = "say \"hi\"\\\nup 1";
/// The restarts of the service `crash`, summed over all managers that have led.
const CRASHES: &str = r#"sum(max_over_time(shoal_service_restarts_total{service="crash"}[1h]))"#;

#[test]
fn shipped_files_are_valid_and_every_alert_is_tested_and_documented() {
    let path = |name: &str| shipped(name).display().to_string();
    // This also checks the rule file.
    run_ok(
        "promtool",
        &["check", "config", "--lint-fatal", &path("prometheus.yml")],
    );
    run(
        Command::new("promtool").args(["test", "rules", &path("alerts_test.yml")]),
        TIMEOUT,
    )
    .ok();
    for client in [PathBuf::from("docker"), binary("shoal")] {
        let output = run(
            Command::new(client).args(["stack", "config", "-c", &path("stack.yml")]),
            TIMEOUT,
        );
        assert!(output.ok().contains("prom/prometheus:v"), "{}", output.out);
    }
    let alerts = |name: &str| {
        words(&read(name), |word| {
            word.len() > "Shoal".len() && word.starts_with("Shoal")
        })
    };
    assert!(alerts("alerts.yml").contains("ShoalNodeDown"));
    assert_eq!(alerts("alerts.yml"), alerts("alerts_test.yml"));
    assert_eq!(alerts("alerts.yml"), alerts(MANUAL));
}

#[test]
fn prometheus_scrapes_a_swarm_and_alerts_when_a_host_is_cut_off() {
    let swarm = Swarm::with_flags(Client::Shoal, 3, 0, &["--metrics-addr=:9323"]);
    let registry = swarm.start_registry();
    let (shell, web) = (registry.push_shell("shell", "1"), registry.push_web("web", "1"));
    swarm.cli_ok("swarm update --label-add shoal.alert-delay=2s");
    let prometheus = deploy_monitoring(&swarm, &shell);
    start_workloads(&swarm, &shell, &web);
    prometheus.expect(r#"sum(up{job="shoal", hostname=~"host[123]"})"#, 3);

    check_nodes(&prometheus);
    check_services(&prometheus);
    check_containers(&prometheus);
    check_traffic(&swarm, &prometheus);
    check_format(&swarm);
    check_names_and_dashboard(&prometheus);
    check_grafana_container(&swarm);
    check_partition(&swarm, &prometheus);
}

fn deploy_monitoring(swarm: &Swarm, shell: &str) -> Prometheus {
    let directory = swarm.directory().join("monitoring");
    run_ok(
        "cp",
        &[
            "-r",
            &shipped(".").display().to_string(),
            &directory.display().to_string(),
        ],
    );
    let write = |name: &str, text: String| std::fs::write(directory.join(name), text).expect("failed to write a file");
    for name in ["prometheus.yml", "alerts.yml"] {
        let shorten = |line: &str| match line.split_once(": ") {
            Some((key, _)) if key.ends_with("_interval") || key.trim() == "for" => format!("{key}: 2s\n"),
            _ => line.replace(":15s]", ":2s]") + "\n",
        };
        write(name, read(name).lines().map(shorten).collect());
    }
    // The program needs the host's C library and ELF loader.
    let mounts = ["/usr/bin/prometheus", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let mounts: Vec<String> = mounts.map(|path| format!("{path}:{path}:ro")).collect();
    let number = OBSERVER + 1;
    let placement = format!("deploy: {{placement: {{constraints: [node.hostname==host{number}]}}}}");
    let overrides = format!(
        "services:
  prometheus:
    image: {shell}
    entrypoint: [/usr/bin/prometheus]
    volumes: {mounts:?}
    {placement}
  grafana:
    image: {shell}
    entrypoint: [sleep, '1000']
    user: '472'
    {placement}
"
    );
    write("override.yml", overrides);
    write("password", "correct horse".to_owned());
    let directory = directory.display();
    swarm.cli_ok(&format!("secret create grafana-admin-password {directory}/password"));
    swarm.cli_ok(&format!(
        "stack deploy -d -c {directory}/stack.yml -c {directory}/override.yml monitoring"
    ));
    Prometheus {
        namespace: swarm.namespace("monitoring_prometheus", OBSERVER),
    }
}

fn start_workloads(swarm: &Swarm, shell: &str, web: &str) {
    let stack = format!(
        "services:
  web:
    image: {web}
    ports: ['8080:80', '8081:80']
    deploy:
      replicas: 3
      labels: ['shoal.route=http://test:80,shop.internal:80']
      resources: {{limits: {{cpus: '0.5', memory: 64M}}}}
      update_config: {{parallelism: 0, monitor: 1ms}}
  big:
    image: {web}
    deploy: {{replicas: 2, labels: [shoal.watch-image=1h], resources: {{reservations: {{memory: 100000G}}}}}}
"
    );
    let file = swarm.directory().join("shop.yml");
    std::fs::write(&file, stack).expect("failed to write the stack file");
    swarm.cli_ok(&format!("stack deploy -d -c {} shop", file.display()));
    swarm.cli_ok(&format!(
        "service create -d --name crash --restart-delay 10ms --restart-max-attempts 2 {shell} false"
    ));
    for (name, program) in [("good", "true"), ("bad", "false")] {
        let job = [
            "--mode=replicated-job",
            "--restart-condition=none",
            "--label=shoal.schedule=@yearly",
        ];
        swarm
            .cli(
                0,
                &[
                    &["service", "create", "-d", "--name", name],
                    &job[..],
                    &[shell, program],
                ]
                .concat(),
            )
            .ok();
        swarm.cli_ok(&format!("service update -d --force {name}"));
    }
    let copied = "--init --mount src={{.Service.Name}},dst=/data --label shoal.standby=1h";
    swarm.cli_ok(&format!("service create -d --name copied {copied} {shell} sleep 1000"));
    swarm.cli_ok(&format!(
        "service create -d --name alone {copied} --constraint node.hostname==host1 {shell} sleep 1000"
    ));
    // A task that no longer fits on its node leaves its volume behind.
    let db = "--name db --init --mount src=data,dst=/data --constraint node.hostname==host1";
    swarm.cli_ok(&format!("service create -d {db} {shell} sleep 1000"));
    swarm.wait_running(0, "db", 1, &[]);
    swarm.cli_ok("service update -d --constraint-rm node.hostname==host1 --constraint-add node.hostname!=host1 db");
    let label = format!("--label=com.docker.compose.project={AWKWARD}");
    swarm
        .cli(0, &["run", "-d", "--name=standalone", &label, shell, "sleep", "1000"])
        .ok();
}

fn check_nodes(prometheus: &Prometheus) {
    prometheus.expect("sum(shoal_node_manager)", 3);
    prometheus.expect("count(shoal_node_disk_available_bytes < shoal_node_disk_size_bytes)", 3);
    prometheus.expect("sum(shoal_raft_has_leader)", 3);
    prometheus.expect("sum(shoal_raft_leader)", 1);
    prometheus.expect(
        r#"count(count by (instance) ({__name__=~"shoal_(swarm|job|service_replicas)_.*"}))"#,
        1,
    );
    prometheus.expect(
        "shoal_swarm_managers_reachable and on (instance) shoal_raft_leader == 1",
        3,
    );
    prometheus.expect("shoal_swarm_manager_failure_tolerance", 1);
    prometheus.expect(r#"sum(shoal_swarm_node_state{state="ready"})"#, 3);
    prometheus.expect(r#"sum(shoal_swarm_node_state{state!="ready"})"#, 0);
    prometheus.expect("count(shoal_node_info and on (node, node_id) shoal_swarm_node_info)", 3);
    prometheus.expect_true("sum(shoal_raft_commit_duration_seconds_count) >= 10");
    prometheus.expect_true("sum(shoal_raft_commit_duration_seconds_sum) > 0");
    let days = r#"round((shoal_certificate_expiry_timestamp_seconds{certificate="node"} - time()) / 86400)"#;
    prometheus.expect(&format!("count({days} == 90)"), 3);
}

fn check_services(prometheus: &Prometheus) {
    prometheus.expect(r#"shoal_service_replicas_desired{service="shop_web", stack="shop"}"#, 3);
    prometheus.expect(r#"shoal_service_replicas_running{service="shop_web"}"#, 3);
    prometheus.expect(r#"shoal_service_replicas_running{service="shop_big"}"#, 0);
    prometheus.expect(
        r#"shoal_service_tasks_pending{service="shop_big", reason="resources"}"#,
        2,
    );
    let problem = r#"rule="no_running_task", severity="critical", kind="service", name="shop_big", stack="shop""#;
    prometheus.expect(&format!(r#"shoal_problem{{{problem}, state="firing"}}"#), 1);
    prometheus.expect(CRASHES, 3);
    prometheus.expect(r#"shoal_service_restarts_total{service="shop_web"}"#, 0);
    prometheus.expect_true(r#"abs(time() - shoal_job_last_success_timestamp_seconds{service="good"}) < 3600"#);
    prometheus.expect(r#"shoal_job_last_run_failed{service="good"}"#, 0);
    prometheus.expect(&firing("ShoalScheduledJobFailed", r#"service="bad""#), 1);
    prometheus.expect(&firing("ShoalReplicasShort", r#"service="shop_big""#), 1);
    prometheus.expect(
        &firing("ShoalVolumeLeftBehind", r#"service="db", volume="data", node="host1""#),
        1,
    );
    prometheus
        .expect_true(r#"abs(time() - shoal_data_copy_timestamp_seconds{subject="copied.1", kind="standby"}) < 3600"#);
    prometheus.expect(
        &firing("ShoalDataCopyProblem", r#"subject="alone.1", kind="standby""#),
        1,
    );
    prometheus.expect(r#"shoal_service_survives_node_loss{service="shop_web"}"#, 1);
    prometheus.expect(
        r#"shoal_service_survives_node_loss{service="monitoring_prometheus"}"#,
        0,
    );
}

fn check_containers(prometheus: &Prometheus) {
    let web = r#"{container_label_com_docker_swarm_service_name="shop_web",
        container_label_com_docker_stack_namespace="shop", container_label_com_docker_swarm_task_name=~"shop_web.+"}"#;
    prometheus.expect(&format!("count(container_cpu_usage_seconds_total{web} > 0 < 60)"), 3);
    prometheus.expect(
        &format!("count(container_spec_memory_limit_bytes{web} == 64 * 1024 * 1024)"),
        3,
    );
    prometheus.expect(
        &format!("count(container_memory_working_set_bytes{web} > 0 < 64 * 1024 * 1024)"),
        3,
    );
    prometheus.expect(
        &format!("count(container_spec_cpu_quota{web} / container_spec_cpu_period == 0.5)"),
        3,
    );
    let standalone = prometheus.expect_true(r#"container_last_seen{name="standalone", hostname="host1"}"#);
    assert_eq!(
        standalone["metric"]["container_label_com_docker_compose_project"],
        AWKWARD
    );
}

fn check_traffic(swarm: &Swarm, prometheus: &Prometheus) {
    // Waiting takes any number of requests, so it uses the other port.
    swarm.wait_responses(1, 8081, 3);
    let address = swarm.hosts[1].port(8080);
    for _ in 0..6 {
        in_netns(&swarm.external_namespace(), || http_get(address)).expect("the request failed");
    }
    let port = r#"{service="shop_web", port="8080", protocol="tcp", hostname="host2"}"#;
    prometheus.expect(&format!("shoal_published_port_connections_total{port}"), 6);
    prometheus.expect(r#"sum(shoal_published_port_connections_total{port="8080"})"#, 6);
    // Each direction has at least a SYN and a packet with the message.
    for direction in ["receive", "transmit"] {
        prometheus.expect_true(&format!(
            "shoal_published_port_{direction}_bytes_total{port} > 6 * 120 < 6 * 2000"
        ));
        prometheus.expect_true(&format!(
            r#"sum(shoal_service_{direction}_bytes_total{{service="shop_web"}}) > 6 * 120"#
        ));
    }
    prometheus.expect_true(r#"sum(shoal_service_connections_total{service="shop_web"}) >= 6 + 3"#);

    // An update ends the old containers' series. It resets no counter of the service, and is not a restart.
    swarm.cli_ok("service update -d --force shop_web");
    prometheus.expect(
        r#"shoal_service_update_state{service="shop_web", state="completed"}"#,
        1,
    );
    prometheus.expect(r#"count(container_last_seen{name=~"shop_web.+"})"#, 3);
    prometheus.expect(
        r#"count(count_over_time(container_last_seen{name=~"shop_web.+"}[1h]))"#,
        6,
    );
    prometheus.expect(
        r#"sum(resets(shoal_service_connections_total{service="shop_web"}[1h]))"#,
        0,
    );
    prometheus.expect(&format!("shoal_published_port_connections_total{port}"), 6);
    prometheus.expect(r#"shoal_service_restarts_total{service="shop_web"}"#, 0);

    let address = swarm.hosts[1].port(80);
    in_netns(&swarm.external_namespace(), || http_get(address)).expect("the request failed");
    prometheus.expect(
        r#"shoal_route_duration_seconds_bucket{route="http://test", hostname="host2", le="+Inf"}"#,
        1,
    );
}

/// Lints the text format. Prometheus itself asks for OpenMetrics.
fn check_format(swarm: &Swarm) {
    let file = swarm.directory().join("scrape.txt");
    for host in &swarm.hosts {
        let url = format!("http://{}/metrics", host.port(9323));
        let scrape = run(host.command("curl").args(["-fsS", &url]), TIMEOUT);
        assert!(scrape.ok().contains("\nshoal_build_info{"), "{}", scrape.out);
        std::fs::write(&file, &scrape.out).expect("failed to save the scrape");
        run_ok(
            "sh",
            &["-c", r#"promtool check metrics < "$0""#, &file.display().to_string()],
        );
    }
}

fn check_names_and_dashboard(prometheus: &Prometheus) {
    wait_until_eq("the set of series", TIMEOUT, &series_names(&read(MANUAL)), || {
        let served = prometheus
            .query(r#"count by (__name__) ({job="shoal"})"#)
            .expect("the query failed");
        series_names(&Value::from(served).to_string())
    });
    for name in ["alerts.yml", "grafana/dashboard.json"] {
        let unknown = &series_names(&read(name)) - &series_names(&read(MANUAL));
        assert!(
            unknown.is_empty(),
            "{name} uses series that no node serves: {unknown:?}"
        );
    }
    let dashboard: Value = serde_json::from_str(&read("grafana/dashboard.json")).expect("the dashboard is not JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has no panels");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().expect("a panel has no queries") {
            let query = target["expr"].as_str().expect("a query has no expression");
            let query = query
                .replace("$service", ".+")
                .replace("$hostname", ".+")
                .replace("$__rate_interval", "5m");
            prometheus.expect_true(&query);
        }
    }
    let rules = prometheus.get("rules", &[]).expect("failed to list the rules");
    for group in rules["groups"].as_array().expect("there are no rule groups") {
        for rule in group["rules"].as_array().expect("a group has no rules") {
            assert_eq!(rule["health"], "ok", "{rule}");
        }
    }
}

/// Grafana's user can read the password and the dashboard, and reach the URL of the data source.
fn check_grafana_container(swarm: &Swarm) {
    let inside = |script: &str| {
        swarm
            .exec_in_task("monitoring_grafana", OBSERVER, script)
            .ok()
            .to_owned()
    };
    assert_eq!(inside("cat $GF_SECURITY_ADMIN_PASSWORD__FILE"), "correct horse");
    assert_eq!(
        inside("cat $GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"),
        read("grafana/dashboard.json").trim()
    );
    let ready = inside("wget -qO- $(sed -n 's/ *url: //p' /etc/grafana/provisioning/datasources/*)/-/ready");
    assert!(ready.contains("Ready"), "{ready}");
}

fn check_partition(swarm: &Swarm, prometheus: &Prometheus) {
    let pending = r#"service="shop_big", reason="resources""#;
    prometheus.expect(&firing("ShoalTasksPending", pending), 1);
    let active_since = || {
        let state = prometheus.expect_true(&format!(
            r#"ALERTS_FOR_STATE{{alertname="ShoalTasksPending", {pending}}}"#
        ));
        state["value"][1].clone()
    };
    let before = active_since();
    prometheus.expect(
        r#"absent(ALERTS{alertname=~"Shoal(NodeDown|NoLeader|ScrapeFailing|QuorumAtRisk)"})"#,
        1,
    );

    // Cut off the leader, unless an election has moved it to Prometheus's host.
    let lost = Some(swarm.leader(OBSERVER))
        .filter(|leader| *leader != OBSERVER)
        .unwrap_or(0);
    swarm.hosts[lost].partition();
    let name = format!("host{}", lost + 1);
    prometheus.expect(&firing("ShoalNodeDown", &format!(r#"node="{name}""#)), 1);
    prometheus.expect(&firing("ShoalScrapeFailing", &format!(r#"hostname="{name}""#)), 1);
    prometheus.expect(&firing("ShoalQuorumAtRisk", ""), 1);
    prometheus.expect(&format!(r#"sum(shoal_raft_leader{{hostname!="{name}"}})"#), 1);
    prometheus.expect(&firing("ShoalTasksPending", pending), 1);
    assert_eq!(active_since(), before, "the election restarted an alert");
    prometheus.expect(CRASHES, 3);
}

/// Returns the query for the number of firing alerts with this name and these labels.
fn firing(alert: &str, labels: &str) -> String {
    format!(r#"count(ALERTS{{alertstate="firing", alertname="{alert}", {labels}}})"#)
}

/// The API of the stack's Prometheus, which publishes no port.
struct Prometheus {
    namespace: PathBuf,
}

impl Prometheus {
    fn get(&self, path: &str, arguments: &[&str]) -> Result<Value, String> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSG",
            "--noproxy",
            "*",
            &format!("http://127.0.0.1:9090/api/v1/{path}"),
        ])
        .args(arguments);
        let output = in_netns(&self.namespace, || run(&mut curl, TIMEOUT));
        let mut response: Value = serde_json::from_str(&output.out).map_err(|_| output.out.clone() + &output.err)?;
        assert_eq!(response["status"], "success", "{}: {response}", output.command);
        Ok(response["data"].take())
    }

    fn query(&self, query: &str) -> Result<Vec<Value>, String> {
        let data = self.get("query", &["--data-urlencode", &format!("query={query}")])?;
        Ok(data["result"].as_array().expect("the result is not a vector").clone())
    }

    /// Waits until `query` returns exactly one sample, with this value.
    #[track_caller]
    fn expect(&self, query: &str, value: u32) {
        wait_for(&format!("{query} is {value}"), TIMEOUT, || {
            match &self.query(query)?[..] {
                [sample] if sample["value"][1] == value.to_string().as_str() => Ok(()),
                samples => Err(Value::from(samples).to_string()),
            }
        });
    }

    /// Waits until `query` returns samples, as a comparison does if it is true, and returns one of them.
    #[track_caller]
    fn expect_true(&self, query: &str) -> Value {
        wait_for(query, TIMEOUT, || {
            self.query(query)?.pop().ok_or_else(|| "no samples".to_owned())
        })
    }
}

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../deploy/monitoring")
        .join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(shipped(name)).expect("failed to read a file of the repository")
}

/// Returns the names of the daemon's series in `text`. The series of a histogram count as one.
fn series_names(text: &str) -> BTreeSet<String> {
    let names = words(text, |word| {
        let has_prefix = ["shoal_", "container_", "machine_"]
            .iter()
            .any(|prefix| word.starts_with(prefix));
        has_prefix && !word.starts_with("container_label_") && !word.ends_with('_')
    });
    let family = |name: &String| {
        ["_bucket", "_sum", "_count"]
            .iter()
            .find_map(|suffix| name.strip_suffix(suffix))
            .unwrap_or(name)
            .to_owned()
    };
    names.iter().map(family).collect()
}

fn words(text: &str, keep: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| keep(word)).map(str::to_owned).collect()
}
