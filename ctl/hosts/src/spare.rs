//! Decides without I/O in which order hosts restart, whether the swarm can spare one, and whether it has recovered.
//!
//! The managers' survival analysis ([`Survival`]) says what the loss of each host would cost. A planned restart differs
//! from such a loss: the tasks that have data on the host wait for it, and the others move first.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::{
    DomainSurvival, Mount, MountType, Node, NodeAvailability, NodeState, Reachability, Service, ServiceLoss, Survival,
    Task, TaskState, Timestamp,
};
use shoal_console::error::Error;
use shoal_console::order::natural;
use shoal_syntax::human::counted;
use shoal_syntax::label::{HOME, MAINTENANCE};
use shoal_values::constraints;

/// Whether the whole host restarts, or only its daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restart {
    /// Its containers keep running.
    Daemon,
    Host,
}

/// The swarm at one moment.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) nodes: Vec<Node>,
    /// With their task counts.
    pub(crate) services: Vec<Service>,
}

/// What the restart of one host would cost.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// What cannot be avoided. The plan announces it.
    pub(crate) notes: Vec<String>,
    /// What the user must fix first.
    pub(crate) problems: Vec<Error>,
}

/// Returns whether `node reboot` has begun to restart the node, and has not finished.
pub(crate) fn is_in_maintenance(node: &Node) -> bool {
    node.spec.labels.get(MAINTENANCE).is_some_and(|value| value == "true")
}

/// The roles in the order of their restarts. The leader restarts after the other managers, so that only one election is
/// needed. Workers come last, so that an upgrade never makes a worker newer than its leader.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RestartOrder {
    Follower,
    Leader,
    Worker,
}

/// Sorts nodes by their [`RestartOrder`], and then by name. A node whose reboot is unfinished comes first.
pub(crate) fn sort(nodes: &mut [Node]) {
    let order = |node: &Node| match &node.manager_status {
        Some(status) if status.leader => RestartOrder::Leader,
        Some(_) => RestartOrder::Follower,
        None => RestartOrder::Worker,
    };
    nodes.sort_by(|left, right| {
        let unfinished_first = is_in_maintenance(right).cmp(&is_in_maintenance(left));
        unfinished_first
            .then(order(left).cmp(&order(right)))
            .then(natural(&left.description.hostname, &right.description.hostname))
    });
}

/// Says why the node takes no part in the swarm, or in its quorum. Returns `None` for a healthy node.
pub(crate) fn absence(node: &Node) -> Option<String> {
    let name = &node.description.hostname;
    if node.status.state != NodeState::Ready {
        return Some(format!("node {name} is not ready"));
    }
    if let Some(manager) = &node.manager_status
        && manager.reachability != Reachability::Reachable
    {
        return Some(format!("manager {name} is unreachable"));
    }
    None
}

impl Snapshot {
    /// Judges the restart of a node that runs these tasks.
    pub(crate) fn assess(&self, survival: &Survival, node: &Node, tasks: &[Task], restart: Restart) -> Verdict {
        let name = &node.description.hostname;
        let mut verdict = Verdict::default();
        // The analysis has one result for each failure domain, which is a set of hosts that fail together.
        let has_node = |domain: &&DomainSurvival| domain.hosts.iter().any(|host| host.node_id == node.id);
        let Some(domain) = survival.domains.iter().find(has_node) else {
            verdict.problems.push(Error::NotFound {
                kind: "node",
                name: name.clone(),
            });
            return verdict;
        };
        // With one or two managers, any manager's restart interrupts the quorum. That cannot be avoided, so it is only
        // announced. Three or more lose their quorum only if some are already unreachable, which the user can fix.
        let needs_every_manager = survival.managers <= 2;
        if domain.loses_quorum && needs_every_manager {
            verdict.announce(format!(
                "with only {}, the swarm has no quorum meanwhile: it takes no changes, and at-most-one tasks may stop",
                counted(survival.managers, "manager")
            ));
        } else if domain.loses_quorum {
            let message = format!("without {name}, the managers would lose their quorum");
            verdict.refuse(message, "first bring back the unreachable managers, or demote them");
        }
        let is_analysis_incomplete = !domain.whole || domain.left_out > 0;
        if is_analysis_incomplete {
            verdict.announce("not all services were checked, because the analysis reached its limit".to_owned());
        }
        let services_here: BTreeSet<&str> = tasks.iter().map(|task| task.service_id.as_str()).collect();
        for service in &self.services {
            if services_here.contains(service.id.as_str()) && !is_job(service) {
                let loss = domain.losses.iter().find(|loss| loss.service_id == service.id);
                self.assess_service(service, loss, node, restart, &mut verdict);
            }
        }
        verdict
    }

    /// Judges what the restart does to one service. `loss` is set if other nodes cannot take all its tasks.
    fn assess_service(
        &self,
        service: &Service,
        loss: Option<&ServiceLoss>,
        node: &Node,
        restart: Restart,
        verdict: &mut Verdict,
    ) {
        let host = &node.description.hostname;
        let name = &service.spec.name;
        let running = running_tasks(service);
        let desired = desired_tasks(service);
        let depends_on_host = has_local_data(service) || loss.is_some();
        let is_partly_up = running > 0 && running < desired;
        if depends_on_host && is_partly_up {
            let message = format!("service {name} has only {running} of {desired} tasks, and cannot spare {host}");
            verdict.refuse(
                message,
                &format!("`shoal explain {name}` shows why; fix it, or scale it down"),
            );
            return;
        }
        // Containers outlive a restart of the daemon.
        if restart == Restart::Host {
            self.assess_downtime(service, loss, node, verdict);
        }
    }

    /// Judges what happens to a service while its host reboots: its tasks there wait for the host, move, or stop.
    fn assess_downtime(&self, service: &Service, loss: Option<&ServiceLoss>, node: &Node, verdict: &mut Verdict) {
        let host = &node.description.hostname;
        let name = &service.spec.name;
        if loss.is_some() && node.spec.availability == NodeAvailability::Drain {
            let message = format!("{host} is drained, so the task of {name} that it still runs would not return");
            verdict.refuse(
                message,
                &format!("first run `shoal node update --availability active {host}`"),
            );
            return;
        }
        if has_local_data(service) {
            verdict.announce(format!("{name} has data here, so it stops and waits for this host"));
            return;
        }
        if mounts_local_volume(service) {
            verdict.announce(format!(
                "{name} reads a local volume, so it stops and waits if only this host has the data"
            ));
            // Once the node is in maintenance, the analysis counts that wait as a loss, which must not stop the reboot.
            let is_reboot_granted = self
                .nodes
                .iter()
                .any(|current| current.id == node.id && is_in_maintenance(current));
            if is_reboot_granted {
                return;
            }
        }
        let Some(loss) = loss else { return };
        // `before` and `after` count the service's tasks with and without this host.
        let would_stop = loss.after == 0;
        if would_stop && !self.is_confined(service, node) {
            let message = format!("without {host}, service {name} would stop: {}", loss.reason);
            let hint = match loss.remedy.as_str() {
                "" => "make room for it on another node, or scale it to zero",
                remedy => remedy,
            };
            verdict.refuse(message, hint);
        } else {
            let kept = loss.after;
            let all = counted(loss.before, "task");
            verdict.announce(format!(
                "{name} keeps {kept} of {all} meanwhile: no other node can take more"
            ));
        }
    }

    /// Returns whether the service's task can run only on this node: the service is global, or no other active node
    /// matches its constraints. Its downtime is then announced instead of refused. The leader applies the same rule
    /// before it grants a reboot, and also judges the constraints that the client cannot evaluate.
    fn is_confined(&self, service: &Service, node: &Node) -> bool {
        let has_alternative = self
            .nodes
            .iter()
            .filter(|other| other.id != node.id && other.spec.availability == NodeAvailability::Active)
            .any(|other| constraints::certainly_allow(&service.spec, other));
        service.spec.mode.global.is_some() || !has_alternative
    }

    /// Describes a node that was healthy in this snapshot, and is not healthy in `nodes`. A removed node does not
    /// count.
    pub(crate) fn missing_node(&self, nodes: &[Node]) -> Option<String> {
        let were_healthy: BTreeSet<&str> = self
            .nodes
            .iter()
            .filter(|node| absence(node).is_none())
            .map(|node| node.id.as_str())
            .collect();
        nodes
            .iter()
            .filter(|node| were_healthy.contains(node.id.as_str()))
            .find_map(absence)
    }

    /// Describes the services that already lack tasks before any restart. The command does not wait for those tasks.
    pub(crate) fn degraded_services(&self) -> Vec<String> {
        let mut descriptions = Vec::new();
        for service in self.services.iter().filter(|service| !is_job(service)) {
            let running = running_tasks(service);
            let desired = desired_tasks(service);
            if running < desired {
                descriptions.push(format!(
                    "service {} has only {running} of {desired} tasks",
                    service.spec.name
                ));
            }
        }
        descriptions
    }

    /// Describes one of `services` that has not recovered from a node's restart. `tasks` is that node's history. A
    /// service has recovered once it runs as many tasks as it did in this snapshot, or as it now wants.
    pub(crate) fn short_service(&self, tasks: &[Task], services: &[Service]) -> Option<String> {
        let by_id: BTreeMap<&str, &Service> = self
            .services
            .iter()
            .map(|service| (service.id.as_str(), service))
            .collect();
        for service in services.iter().filter(|service| !is_job(service)) {
            let Some(before) = by_id.get(service.id.as_str()) else {
                continue;
            };
            let running = running_tasks(service);
            // A global service's count of desired tasks omits those that have exited.
            let has_exited = fails_on_node(service, tasks) || last_attempt(service, tasks) == Some(TaskState::Complete);
            let expected = if service.spec.mode.global.is_some() && has_exited {
                running_tasks(before)
            } else {
                desired_tasks(service).min(running_tasks(before))
            };
            if running < expected {
                return Some(format!(
                    "service {} has {running} of {expected} tasks",
                    service.spec.name
                ));
            }
        }
        None
    }
}

impl Verdict {
    fn announce(&mut self, note: String) {
        self.notes.push(note);
    }

    fn refuse(&mut self, message: String, hint: &str) {
        self.problems.push(Error::Task {
            message,
            hint: hint.to_owned(),
        });
    }
}

/// Returns whether the service lacks a task because its last attempt on a node has failed. `tasks` is that node's history.
pub(crate) fn fails_on_node(service: &Service, tasks: &[Task]) -> bool {
    let has_failed = matches!(
        last_attempt(service, tasks),
        Some(TaskState::Failed | TaskState::Rejected)
    );
    let lacks_task = service.spec.mode.global.is_some() || running_tasks(service) < desired_tasks(service);
    has_failed && lacks_task && !is_job(service)
}

/// Returns whether the service lacks a task, and has gone down on a node at or after `began`: its newest task there is
/// not running, and its status is from that time or later. `tasks` is that node's history.
pub(crate) fn is_down_since(service: &Service, tasks: &[Task], began: Timestamp) -> bool {
    let own_tasks = tasks.iter().filter(|task| task.service_id == service.id);
    let Some(newest) = own_tasks.max_by_key(|task| task.created_at) else {
        return false;
    };
    // A global service's count of desired tasks omits those that have exited.
    let has_global_task_quit = service.spec.mode.global.is_some() && newest.status.state == TaskState::Complete;
    let lacks_task = has_global_task_quit || running_tasks(service) < desired_tasks(service);
    let has_stopped = newest.status.state != TaskState::Running && newest.status.timestamp >= began;
    lacks_task && has_stopped && !is_job(service)
}

/// Returns the state of the service's newest task that runs or has ended.
fn last_attempt(service: &Service, tasks: &[Task]) -> Option<TaskState> {
    let attempts = tasks
        .iter()
        .filter(|task| task.service_id == service.id && task.status.state >= TaskState::Running);
    attempts
        .max_by_key(|task| task.created_at)
        .map(|task| task.status.state)
}

fn is_job(service: &Service) -> bool {
    service.job_status.is_some()
}

fn running_tasks(service: &Service) -> u64 {
    service.service_status.as_ref().map_or(0, |status| status.running_tasks)
}

fn desired_tasks(service: &Service) -> u64 {
    service.service_status.as_ref().map_or(0, |status| status.desired_tasks)
}

/// Returns whether the mount is a path of the host in which a task can leave data.
pub(crate) fn writes_to_host(mount: &Mount) -> bool {
    mount.kind == Some(MountType::Bind) && !mount.read_only && !mount.source.ends_with(".sock")
}

/// Returns whether the service asks for a *home*, a node on which the managers keep it with its data.
pub(crate) fn has_home(service: &Service) -> bool {
    service.spec.labels.get(HOME).is_some_and(|value| value == "true")
}

/// Predicts whether the managers keep the service's tasks on a node in maintenance.
pub(crate) fn has_local_data(service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.global.is_some() {
        return false;
    }
    let container = spec.task_template.container_spec.as_ref();
    has_home(service) || container.is_some_and(|container| container.mounts.iter().any(writes_local_data))
}

/// Returns whether the service has replicas that mount a named volume of their host.
fn mounts_local_volume(service: &Service) -> bool {
    let container = service.spec.task_template.container_spec.as_ref();
    service.spec.mode.global.is_none()
        && container.is_some_and(|container| container.mounts.iter().any(is_local_volume))
}

/// Returns whether a task can write through the mount to something that only its own host has.
fn writes_local_data(mount: &Mount) -> bool {
    writes_to_host(mount) || (is_local_volume(mount) && !mount.read_only)
}

fn is_local_volume(mount: &Mount) -> bool {
    match mount.kind {
        Some(MountType::Volume) | None => {
            let options = mount.volume_options.as_ref();
            let driver = options.and_then(|options| options.driver_config.as_ref());
            let is_plugin = driver.is_some_and(|driver| !matches!(driver.name.as_str(), "" | "local"));
            let kind = driver.and_then(|driver| driver.options.get("type"));
            let is_share = kind.is_some_and(|kind| kind.starts_with("nfs") || kind == "cifs");
            let is_named = !mount.source.is_empty();
            is_named && !is_plugin && !is_share
        }
        Some(MountType::Bind | MountType::Tmpfs | MountType::Npipe | MountType::Cluster | MountType::Image) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use shoal_api::types::HostName;

    use super::*;

    fn node(name: &str, manager: Value) -> Node {
        let status = json!({"State": "ready"});
        from_value(json!({"ID": name, "Description": {"Hostname": name}, "Status": status, "ManagerStatus": manager}))
            .unwrap()
    }

    fn worker(name: &str) -> Node {
        node(name, Value::Null)
    }

    fn service(running: u64, desired: u64, template: Value) -> Service {
        let status = json!({"RunningTasks": running, "DesiredTasks": desired});
        from_value(json!({"ID": "s", "Spec": {"Name": "app", "TaskTemplate": template}, "ServiceStatus": status}))
            .unwrap()
    }

    /// Returns the analysis for the node `a`. `after` is the number of tasks that the service keeps, if it loses one.
    fn survival(managers: u64, loses_quorum: bool, after: Option<u64>) -> Survival {
        let hosts = vec![HostName {
            node_id: "a".to_owned(),
            hostname: "a".to_owned(),
        }];
        let loss = |after| ServiceLoss {
            service_id: "s".to_owned(),
            before: after + 1,
            after,
            ..Default::default()
        };
        let losses = after.map(loss).into_iter().collect();
        let domain = DomainSurvival {
            hosts,
            loses_quorum,
            losses,
            whole: true,
            ..Default::default()
        };
        Survival {
            managers,
            domains: vec![domain],
            ..Default::default()
        }
    }

    /// Returns the notes and then the problems for the first node, which runs a task of the service.
    fn judge(nodes: &[Node], service: &Service, survival: &Survival, restart: Restart) -> String {
        let snapshot = Snapshot {
            nodes: nodes.to_vec(),
            services: vec![service.clone()],
        };
        let task = Task {
            service_id: "s".to_owned(),
            ..Task::default()
        };
        let verdict = snapshot.assess(survival, &nodes[0], &[task], restart);
        let problems = verdict.problems.iter().map(|problem| format!("refused: {problem}"));
        verdict.notes.into_iter().chain(problems).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn followers_come_before_the_leader_and_workers_but_after_an_unfinished_node() {
        let leader = node("h1", json!({"Leader": true}));
        let mut nodes = [
            worker("h0"),
            leader,
            node("h10", json!({})),
            node("h2", json!({})),
            worker("h9"),
        ];
        nodes[4].spec.labels.insert(MAINTENANCE.to_owned(), "true".to_owned());
        sort(&mut nodes);
        assert_eq!(nodes.map(|node| node.id), ["h9", "h2", "h10", "h1", "h0"]);
    }

    #[test]
    fn a_lost_quorum_is_refused_unless_it_cannot_be_avoided() {
        let app = service(1, 1, json!({}));
        for restart in [Restart::Daemon, Restart::Host] {
            let verdict = |managers, loses| judge(&[worker("a")], &app, &survival(managers, loses, None), restart);
            assert!(verdict(1, true).starts_with("with only 1 manager,"));
            assert!(verdict(2, true).starts_with("with only 2 managers,"));
            assert_eq!(
                verdict(3, true),
                "refused: without a, the managers would lose their quorum"
            );
            assert_eq!(verdict(3, false), "");
        }
    }

    #[test]
    fn a_database_is_announced_unless_it_lacks_a_replica_or_could_not_return() {
        let template = json!({"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "data"}]}});
        let mut nodes = [worker("a"), worker("b")];
        let database = service(1, 1, template.clone());
        // Without a label, the analysis lets it start elsewhere.
        for after in [None, Some(0)] {
            let verdict = |restart| judge(&nodes, &database, &survival(3, false, after), restart);
            assert_eq!(
                verdict(Restart::Host),
                "app has data here, so it stops and waits for this host"
            );
            assert_eq!(verdict(Restart::Daemon), "");
        }
        let verdict = judge(
            &nodes,
            &service(2, 3, template),
            &survival(3, false, None),
            Restart::Host,
        );
        assert_eq!(
            verdict,
            "refused: service app has only 2 of 3 tasks, and cannot spare a"
        );
        nodes[0].spec.availability = NodeAvailability::Drain;
        let verdict = judge(&nodes, &database, &survival(3, false, Some(0)), Restart::Host);
        assert!(verdict.starts_with("refused: a is drained"), "{verdict}");
    }

    #[test]
    fn a_stateless_service_may_stop_only_if_it_is_confined_to_the_host() {
        let nodes = [worker("a"), worker("b")];
        let free = service(1, 1, json!({}));
        let pinned = service(1, 1, json!({"Placement": {"Constraints": ["node.hostname==a"]}}));
        let verdict = |nodes, service, after| judge(nodes, service, &survival(3, false, after), Restart::Host);
        assert_eq!(verdict(&nodes[..], &free, None), "");
        assert!(verdict(&nodes[..], &free, Some(0)).starts_with("refused: without a, service app would stop"));
        assert!(verdict(&nodes[..], &free, Some(1)).starts_with("app keeps 1 of 2 tasks"));
        assert!(verdict(&nodes[..1], &free, Some(0)).starts_with("app keeps 0 of 1 task"));
        assert!(verdict(&nodes[..], &pinned, Some(0)).starts_with("app keeps 0 of 1 task"));
    }

    #[test]
    fn a_constraint_is_no_excuse_if_another_node_is_known_to_match() {
        let nodes = [worker("a"), worker("b")];
        let verdict = |constraint: &str| {
            let app = service(1, 1, json!({"Placement": {"Constraints": [constraint]}}));
            judge(&nodes, &app, &survival(3, false, Some(0)), Restart::Host)
        };
        assert!(verdict("node.hostname!=c").starts_with("refused: without a"));
        assert!(verdict("node.hostname!=b").starts_with("app keeps 0 of 1 task"));
        assert!(verdict("node.platform.arch==aarch64").starts_with("app keeps 0 of 1 task"));
    }

    #[test]
    fn the_swarm_must_be_only_as_healthy_as_it_was() {
        let manager = |reachability| node("a", json!({"Reachability": reachability}));
        let mut down = worker("b");
        down.status.state = NodeState::Down;
        let before = Snapshot {
            nodes: vec![manager("reachable"), down.clone()],
            services: vec![service(2, 3, json!({}))],
        };
        assert_eq!(before.missing_node(&[manager("reachable"), down.clone()]), None);
        assert_eq!(
            before.missing_node(&[manager("unreachable"), down]).unwrap(),
            "manager a is unreachable"
        );
        let short = |running, desired| before.short_service(&[], &[service(running, desired, json!({}))]);
        assert_eq!(short(1, 3).unwrap(), "service app has 1 of 2 tasks");
        assert_eq!(short(2, 3), None);
        assert_eq!(short(1, 1), None, "it was scaled down");
    }

    #[test]
    fn a_global_service_must_get_its_failed_task_back() {
        let global = |count| {
            let mut global = service(count, count, json!({}));
            global.spec.mode = from_value(json!({"Global": {}})).unwrap();
            vec![global]
        };
        let before = Snapshot {
            nodes: Vec::new(),
            services: global(2),
        };
        let short = |state: &str| {
            let task = from_value(json!({"ServiceID": "s", "Status": {"State": state}})).unwrap();
            before.short_service(&[task], &global(1))
        };
        assert_eq!(short("rejected").unwrap(), "service app has 1 of 2 tasks");
        assert_eq!(short("complete"), short("rejected"));
        assert_eq!(short("running"), None, "another node was drained");
    }
}
