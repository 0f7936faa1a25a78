//! Sends every route as every kind of caller, and compares the responses with access_matrix.txt.
//!
//! Users connect to both managers, so to the leader and to a follower. The worker's tasks are reached through the relay.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use shoal_cluster_tests::{Api, Client, Response, Swarm, wait_until_eq};

const OWN: &str = "shop";
const OTHER: &str = "payroll";
const ENV_VALUE: &str = "confidential-value";
const ROLES: [&str; 4] = ["viewer", "operator", "deployer", "admin"];
const WORKER: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Caller {
    Anonymous,
    Socket,
    NoRoles,
    Builder,
    /// Has this role for [`OWN`].
    Stack(&'static str),
    Swarm(&'static str),
}

/// A row of access_matrix.txt.
struct Rule {
    who: &'static str,
    outcome: &'static str,
    method: &'static str,
    route: &'static str,
    url: String,
    body: &'static str,
}

impl Rule {
    fn parse(line: &'static str) -> Self {
        let mut words = line.split_whitespace();
        let [who, outcome, method, url, parameter, body] = std::array::from_fn(|_| words.next().unwrap_or_default());
        Self {
            who,
            outcome,
            method,
            route: url.split('?').next().unwrap_or(url),
            url: fill(url, parameter),
            body,
        }
    }

    fn allows(&self, caller: Caller, stack: &str) -> bool {
        let rank = |role: &str| ROLES.iter().position(|known| *known == role);
        let includes = |role: &str, least: &str| rank(least).is_some() && rank(role) >= rank(least);
        match (caller, self.who.trim_end_matches("+socket")) {
            (Caller::Socket, _) => self.who.ends_with("+socket"),
            (Caller::Anonymous, who) => who == "anyone",
            (Caller::Swarm("admin"), _) | (_, "anyone" | "user") | (Caller::Builder, "builder") => true,
            (Caller::Swarm(role), who) => includes(role, who.trim_start_matches("swarm-")),
            (Caller::Stack(role), who) => stack == OWN && includes(role, who),
            (Caller::NoRoles | Caller::Builder, _) => false,
        }
    }

    fn applies_to(&self, target: &Target) -> bool {
        let names_stack = self.url.contains('$') || self.body.contains('$');
        let names_task = ["$TASK", "$CONTAINER", "$EXEC"]
            .iter()
            .any(|name| self.url.contains(name));
        (names_stack || target.stack == OWN) && (names_task || target.node == target.via)
    }

    /// An unlisted change without a parameter, such as leave or prune, cannot be aimed at a missing object.
    fn is_destructive(&self) -> bool {
        self.who == "unlisted" && self.method != "GET" && !self.route.contains('{')
    }
}

fn fill(route: &str, parameter: &str) -> String {
    let mut url = route
        .replace("{number}", "1")
        .replace("{volume}", "$STACK_cache")
        .replace("{digest}", &format!("sha256:{:064}", 0));
    while let (Some(start), Some(end)) = (url.find('{'), url.find('}')) {
        url.replace_range(start..=end, parameter);
    }
    url
}

fn rules() -> Vec<Rule> {
    let lines = include_str!("access_matrix.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut rules: Vec<Rule> = lines.map(Rule::parse).collect();
    let listed: Vec<_> = rules.iter().map(|rule| (rule.method, rule.route)).collect();
    let served: Vec<_> = shoal_api::endpoint_table().collect();
    let unknown: Vec<_> = listed.iter().filter(|route| !served.contains(route)).collect();
    assert!(
        unknown.is_empty(),
        "these routes are listed but not served: {unknown:?}"
    );
    for (method, route) in served.into_iter().filter(|route| !listed.contains(route)) {
        rules.push(Rule {
            who: "unlisted",
            outcome: "any",
            method,
            route,
            url: fill(route, "missing"),
            body: "",
        });
    }
    // The other rows need the revisions.
    rules.sort_by_key(|rule| rule.method == "DELETE");
    rules
}

/// The objects of one stack, with its task on the host `node`, for requests to the host `via`.
struct Target {
    stack: &'static str,
    via: usize,
    node: usize,
    variables: Vec<(&'static str, Value)>,
}

impl Target {
    fn new(swarm: &Swarm, admin: &Value, stack: &'static str, via: usize, node: usize) -> Self {
        let filter = format!("label=com.docker.swarm.service.name={stack}_web");
        let id = swarm.hosts[node]
            .docker(&["ps", "-q", "--filter", &filter])
            .ok()
            .to_owned();
        // The port for users knows only the relayed execs that were created through it.
        let mut api = if via == WORKER {
            Api::unix(swarm.hosts[via].socket())
        } else {
            swarm.connect_user(via, admin)
        };
        let container = api.get(&format!("/containers/{id}/json")).ok();
        let exec = api
            .post(&format!("/containers/{id}/exec"), &json!({"Cmd": ["true"]}))
            .ok();
        let service = Api::unix(swarm.hosts[0].socket())
            .get(&format!("/services/{stack}_web"))
            .ok();
        let spec = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
        assert!(container.to_string().contains(ENV_VALUE), "{container}");
        let labels = json!({"com.docker.stack.namespace": stack});
        let spare = json!({
            "Name": format!("{stack}_spare"), "Labels": labels, "Mode": {"Replicated": {"Replicas": 0}},
            "TaskTemplate": {"ContainerSpec": {"Image": spec["Image"]}},
        });
        let variables = vec![
            ("$STACK", json!(stack)),
            ("$LABELS", labels),
            ("$SPARE_SPEC", spare),
            ("$STORED_SPEC", service["Spec"].clone()),
            ("$SECRET", spec["Secrets"][0]["SecretName"].clone()),
            ("$CONFIG", spec["Configs"][0]["ConfigName"].clone()),
            (
                "$TASK",
                container["Config"]["Labels"]["com.docker.swarm.task.id"].clone(),
            ),
            (
                "$CONTAINER_NAME",
                container["Config"]["Labels"]["com.docker.swarm.task.name"].clone(),
            ),
            ("$CONTAINER", container["Id"].clone()),
            ("$EXEC", exec["Id"].clone()),
            ("@REGISTRY", json!(swarm.registry())),
            ("@NOW", json!(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())),
        ];
        Self {
            stack,
            via,
            node,
            variables,
        }
    }

    fn expand(&self, template: &str) -> String {
        let mut text = template.to_owned();
        for (name, value) in self.variables.iter().filter(|(name, _)| template.contains(name)) {
            text = text.replace(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        text
    }
}

/// Deploys a stack with a task on every node, and with a finished move.
fn deploy(swarm: &Swarm, stack: &str, image: &str, port: u16) {
    let text = format!(
        "services:
  web:
    image: {image}
    command: [sh, -c, 'echo {stack}; exec httpd -f']
    environment: [TOKEN={ENV_VALUE}]
    labels: [shoal.api=read-only]
    ports: ['{port}:80']
    volumes: ['cache:/cache']
    secrets: [key]
    configs: [settings]
    deploy: {{mode: global, labels: ['shoal.route=http://{stack}.internal:80']}}
  db: {{image: '{image}', init: true, command: [sleep, 1d], volumes: ['data:/data']}}
volumes: {{cache: {{}}, data: {{}}}}
secrets: {{key: {{file: ./content}}}}
configs: {{settings: {{file: ./content}}}}
"
    );
    let file = swarm.directory().join("stack.yml");
    std::fs::write(&file, text).expect("failed to write the stack file");
    std::fs::write(swarm.directory().join("content"), "text").expect("failed to write the secret");
    swarm.cli_ok(&format!(
        "stack allow {stack} port={port} api=read-only host={stack}.internal bind=/srv/{stack}"
    ));
    swarm.cli_ok(&format!("stack deploy -d -c {} {stack}", file.display()));
    swarm.wait_running(0, &format!("{stack}_web"), 3, &[]);
    let tasks = swarm.wait_running(0, &format!("{stack}_db"), 1, &[]);
    let node = if tasks[0].contains(" host1 ") { "host2" } else { "host1" };
    let mut root = Api::unix(swarm.hosts[0].socket());
    root.send("POST", &format!("/shoal/services/{stack}_db/move?node={node}"), "")
        .ok();
    wait_until_eq("the move's field Finished", Duration::from_secs(60), &true, || {
        root.get(&format!("/shoal/moves/{stack}_db")).ok()["Finished"].clone()
    });
}

/// Returns the callers of each host.
fn connect_callers(swarm: &Swarm, root: &mut Api) -> Vec<Vec<(Caller, Api)>> {
    let mut create =
        |name: &str, rights: Value| root.post("/shoal/users", &json!({"Name": name, "Rights": rights})).ok();
    let grantee = create("grantee", json!({"Roles": {OTHER: "viewer"}}));
    let mut users = vec![
        (Caller::Anonymous, json!({"CA": grantee["CA"]})),
        (Caller::NoRoles, create("nobody", json!({"Build": true}))),
        (Caller::Builder, create("builder", json!({"Build": true}))),
    ];
    for role in ROLES {
        users.push((
            Caller::Stack(role),
            create(&format!("stack-{role}"), json!({"Roles": {OWN: role}})),
        ));
        users.push((
            Caller::Swarm(role),
            create(&format!("swarm-{role}"), json!({"Roles": {"*": role}})),
        ));
    }
    swarm.cli_ok("user revoke nobody --build");
    // This read waits until the second manager has applied the revocation, which would end a connection.
    swarm.cli(1, &["user", "ls"]).ok();
    let connect = |host: usize| {
        let mut callers = vec![(
            Caller::Socket,
            Api::unix(swarm.hosts[host].exec_root().join("api/ro.sock")),
        )];
        if host != WORKER {
            callers.extend(
                users
                    .iter()
                    .map(|(caller, credentials)| (*caller, swarm.connect_user(host, credentials))),
            );
        }
        callers
    };
    (0..=WORKER).map(connect).collect()
}

fn mismatch(rule: &Rule, caller: Caller, target: &Target, response: &Response) -> Option<&'static str> {
    let is_hidden = rule.outcome == "hidden" && matches!(caller, Caller::Stack(_)) && target.stack == OTHER;
    let is_not_relayed = caller == Caller::Socket && rule.url.contains("$CONTAINER") && target.node != target.via;
    let is_allowed = rule.allows(caller, target.stack);
    if is_hidden || (is_allowed && is_not_relayed) {
        return (response.status != 404).then_some("expected 404");
    }
    let has_prefix = response.body.starts_with(r#"{"message":"access denied: "#);
    if !is_allowed {
        let is_refused = matches!(response.status, 401 | 403) && (has_prefix || rule.method == "HEAD");
        return (!is_refused).then_some("expected a refusal");
    }
    let is_viewer = matches!(
        caller,
        Caller::Socket | Caller::Stack("viewer") | Caller::Swarm("viewer")
    );
    if has_prefix || matches!(response.status, 0 | 503) {
        Some("expected to be served")
    } else if matches!(rule.outcome, "ok" | "hidden") && !response.is_success() {
        Some("expected success")
    } else if matches!(caller, Caller::Stack(_)) && response.body.contains(OTHER) {
        Some("reveals the other stack")
    } else if is_viewer && response.body.contains(ENV_VALUE) {
        Some("reveals an environment value")
    } else {
        None
    }
}

#[test]
fn every_route_serves_exactly_the_listed_callers() {
    let rules = rules();
    let swarm = Swarm::new(Client::Shoal, 2, 1);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    swarm.enable_users();
    deploy(&swarm, OWN, &image, 8080);
    deploy(&swarm, OTHER, &image, 8081);
    let mut root = Api::unix(swarm.hosts[0].socket());
    let admin = root
        .post(
            "/shoal/users",
            &json!({"Name": "setup", "Rights": {"Roles": {"*": "admin"}}}),
        )
        .ok();
    let mut callers = connect_callers(&swarm, &mut root);
    let mut targets = Vec::new();
    for (via, node) in [(0, 0), (0, WORKER), (1, 1), (1, WORKER), (WORKER, WORKER)] {
        targets.extend([OWN, OTHER].map(|stack| Target::new(&swarm, &admin, stack, via, node)));
    }

    let mut mismatches = BTreeMap::new();
    for rule in &rules {
        let send = if rule.outcome == "stream" {
            Api::probe_stream
        } else {
            Api::send
        };
        for target in targets.iter().filter(|target| rule.applies_to(target)) {
            for (caller, api) in &mut callers[target.via] {
                match *caller {
                    Caller::Swarm("admin") if rule.is_destructive() => continue,
                    // Refusals are paced by address.
                    Caller::Anonymous => api.change_address(),
                    _ => {}
                }
                let response = send(api, rule.method, &target.expand(&rule.url), &target.expand(rule.body));
                if rule.method == "DELETE" && rule.route == "/services/{id}" && response.is_success() {
                    root.send("POST", "/services/create", &target.expand("$SPARE_SPEC"))
                        .ok();
                }
                let Some(problem) = mismatch(rule, *caller, target, &response) else {
                    continue;
                };
                let title = format!("{} {}: {problem}, got {}", rule.method, rule.url, response.status);
                let details = mismatches.entry(title).or_insert_with(|| excerpt(&response.body));
                details.push_str(&format!(
                    "\n    {caller:?} via host{}, {} on host{}",
                    target.via + 1,
                    target.stack,
                    target.node + 1
                ));
            }
        }
    }
    let report: Vec<String> = mismatches
        .iter()
        .map(|(title, details)| format!("{title}: {details}"))
        .collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}

/// Returns the text around a possible leak, or else the beginning.
fn excerpt(body: &str) -> String {
    let position = body.find(ENV_VALUE).or_else(|| body.find(OTHER)).unwrap_or(0);
    body.trim()
        .chars()
        .skip(position.saturating_sub(150))
        .take(300)
        .collect()
}
