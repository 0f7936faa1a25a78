//! `shoal node reboot`: puts one node at a time in maintenance, runs a command on its host, and reboots that.
//!
//! Just before its reboot, a node gets its boot ID as the label `shoal.reboot-from`, and keeps it until the whole command
//! has finished. A second run therefore knows which hosts are done, and the managers that tasks should return to them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use shoal_api::types::{Node, NodeState, Task, TaskState};
use shoal_client::Client;
use shoal_client::nodes::list_nodes;
use shoal_client::ssh::quote;
use shoal_console::error::{Error, Operation};
use shoal_console::streams::{note, print_line};
use shoal_fs::chain;
use shoal_syntax::label::{self, MAINTENANCE, REBOOT_FROM};
use shoal_syntax::reason::READY_TO_REBOOT;
use tokio::io::{AsyncBufReadExt, AsyncReadExt};

use crate::limits::{HOST_OUTPUT_BYTES_MAX, REBALANCE_QUIET};
use crate::nodes::set_node;
use crate::rolling::{Rollout, RolloutOptions, RolloutPlan};
use crate::runner;
use crate::spare::{Restart, Snapshot, absence, is_in_maintenance};
use crate::ssh::Connection;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Prints a line if the reboot is refused. Otherwise it lasts until the shutdown kills it, or `systemctl` before it.
const REBOOT: &str = r#"said=$(systemctl reboot 2>&1 </dev/null) || [ $? -gt 128 ] || echo $said; exec cat"#;

/// The reboots of one command.
#[derive(Debug)]
pub struct Reboot {
    rollout: Rollout,
    /// For each host, as it was when the command began.
    boot_ids: Vec<String>,
    command: Option<String>,
}

impl Reboot {
    /// Logs in to the named nodes, or to all, and finds out which have yet to reboot. `command` runs before each reboot.
    ///
    /// # Errors
    /// Fails if a manager is too old, or a name is unknown.
    pub async fn gather(
        client: &Client,
        names: &[String],
        command: Option<String>,
        options: RolloutOptions,
    ) -> Result<Self, Error> {
        check_managers(&list_nodes(client).await?)?;
        let mut rollout = Rollout::open(options, client, names, Restart::Host).await?;
        let own_boot = std::fs::read_to_string(BOOT_ID).unwrap_or_default();
        let boot_ids = join_all(rollout.hosts.iter().map(|host| boot_id(&host.connection))).await;
        let boot_ids = boot_ids.into_iter().collect::<Result<Vec<_>, _>>()?;
        for (host, boot) in rollout.hosts.iter_mut().zip(&boot_ids) {
            if *boot == own_boot.trim() {
                let message = format!(
                    "this command runs on {}, so it cannot see that host through a reboot",
                    host.name()
                );
                rollout.problems.push(Error::usage(
                    message,
                    "run it on another machine, or name only the other nodes",
                ));
            }
            host.work = remaining_work(&host.node, boot, command.as_deref());
        }
        Ok(Self {
            rollout,
            boot_ids,
            command,
        })
    }

    /// Returns whether every node was left out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rollout.hosts.is_empty()
    }

    /// Checks that the swarm can spare each host.
    ///
    /// # Errors
    /// Fails with all that stands in the way.
    pub async fn plan(&mut self) -> Result<RolloutPlan, Error> {
        self.rollout.plan(None).await
    }

    /// Reboots the hosts in turn.
    ///
    /// # Errors
    /// Stops at the first host that fails, or that the swarm can no longer spare.
    pub async fn apply(self) -> Result<(), Error> {
        let Self {
            mut rollout,
            boot_ids,
            command,
        } = self;
        let act = async |rollout: &mut Rollout, index: usize, before: &Snapshot| {
            if !has_rebooted(&rollout.hosts[index].node, &boot_ids[index]) {
                restart(rollout, index, command.as_deref(), before).await?;
            }
            rollout.await_node(index, before).await?;
            set_label(rollout, index, MAINTENANCE, None).await
        };
        rollout.run(act).await?;
        runner::apply(Operation::Hosts, finish(&rollout)).await
    }
}

/// Describes what is left to do for a node, if anything is.
fn remaining_work(node: &Node, boot: &str, command: Option<&str>) -> Option<String> {
    if has_rebooted(node, boot) {
        return is_in_maintenance(node).then(|| "end the maintenance after its reboot".to_owned());
    }
    Some(match command {
        Some(command) => format!("move tasks away, run `{command}`, and reboot"),
        None => "move tasks away, and reboot".to_owned(),
    })
}

/// An older manager would store the label and ignore it.
fn check_managers(nodes: &[Node]) -> Result<(), Error> {
    let required = label::find(MAINTENANCE).map_or(u32::MAX, |row| row.manager_format);
    let is_old = |node: &&Node| node.manager_status.is_some() && node.description.engine.format_version < required;
    let Some(old) = nodes.iter().find(is_old) else {
        return Ok(());
    };
    let message = format!(
        "manager {} is too old to keep data in place during a reboot",
        old.description.hostname
    );
    Err(Error::usage(message, "first run `shoal swarm upgrade`"))
}

fn has_rebooted(node: &Node, boot: &str) -> bool {
    node.spec.labels.get(REBOOT_FROM).is_some_and(|earlier| earlier != boot)
}

async fn boot_id(connection: &Connection) -> Result<String, Error> {
    Ok(connection
        .run("read the boot ID", &format!("cat {BOOT_ID}"))
        .await?
        .trim()
        .to_owned())
}

async fn set_label(rollout: &Rollout, index: usize, key: &str, value: Option<&str>) -> Result<(), Error> {
    set_node(rollout.manager(index), &rollout.hosts[index].node.id, |spec| {
        match value {
            Some(value) => spec.labels.insert(key.to_owned(), value.to_owned()),
            None => spec.labels.remove(key),
        };
    })
    .await
}

/// Reboots the host, and logs in again. A host that does not return stays in maintenance, so that its data is awaited.
async fn restart(rollout: &mut Rollout, index: usize, command: Option<&str>, before: &Snapshot) -> Result<(), Error> {
    let earlier = boot_id(&rollout.hosts[index].connection).await?;
    set_label(rollout, index, MAINTENANCE, Some("true")).await?;
    let outcome = async {
        prepare(rollout, index, command, before).await?;
        set_label(rollout, index, REBOOT_FROM, Some(&earlier)).await?;
        shut_down(rollout, index).await
    };
    if let Err(error) = outcome.await {
        if !is_still_up(rollout, index, &earlier).await {
            note(&format!(
                "{} is away, so it stays in maintenance.",
                rollout.hosts[index].name()
            ));
            return Err(error);
        }
        let mut failures = vec![error];
        for key in [MAINTENANCE, REBOOT_FROM] {
            failures.extend(set_label(rollout, index, key, None).await.err());
        }
        return Error::all(failures);
    }
    let host = &rollout.hosts[index];
    let mut returned = None;
    let obstacle = async || {
        let connection = rollout.ssh.connect(&host.connection.destination).await?;
        if boot_id(&connection).await? == earlier {
            return Ok(Some("it has not shut down".to_owned()));
        }
        returned = Some((connection.client().await?, connection));
        Ok(None)
    };
    rollout
        .wait(&format!("{} has booted", host.name()), Duration::ZERO, obstacle)
        .await?;
    if let Some((daemon, connection)) = returned {
        rollout.hosts[index].daemon = daemon;
        rollout.hosts[index].connection = connection;
    }
    Ok(())
}

/// The user's command may have failed because it has shut the host down, or has broken its daemon.
async fn is_still_up(rollout: &Rollout, index: usize, earlier_boot: &str) -> bool {
    let host = &rollout.hosts[index];
    if !boot_id(&host.connection).await.is_ok_and(|boot| boot == earlier_boot) {
        return false;
    }
    let nodes = list_nodes(rollout.manager(index)).await.unwrap_or_default();
    nodes
        .iter()
        .any(|node| node.id == host.node.id && absence(node).is_none())
}

/// Waits until the tasks and floating addresses have left, and runs the user's command.
async fn prepare(rollout: &Rollout, index: usize, command: Option<&str>, before: &Snapshot) -> Result<(), Error> {
    let host = &rollout.hosts[index];
    let goal = format!("{} can go down", host.name());
    let obstacle = async || {
        let path = format!("/nodes/{}", host.node.id);
        let node: Node = rollout.manager(index).get(path, "inspect the node").fetch().await?;
        Ok((!node.status.message.starts_with(READY_TO_REBOOT)).then_some(node.status.message))
    };
    rollout.wait(&goal, Duration::ZERO, obstacle).await?;
    let Some(command) = command else { return Ok(()) };
    run(&host.connection, command).await?;
    // The command may have restarted the daemon, and much else may have happened meanwhile.
    rollout.await_node(index, before).await?;
    rollout.wait(&goal, Duration::ZERO, obstacle).await?;
    rollout.check(index).await.map(drop)
}

/// Runs the command without a time limit, and shows its output as it comes.
async fn run(connection: &Connection, command: &str) -> Result<(), Error> {
    let failed = connection.failure("run the command");
    let script = format!("exec sh -c {} 2>&1 </dev/null", quote(command));
    let mut session = connection.start(&script).await.map_err(failed)?;
    let mut line = Vec::new();
    while (&mut session.0)
        .take(HOST_OUTPUT_BYTES_MAX)
        .read_until(b'\n', &mut line)
        .await
        .map_err(failed)?
        > 0
    {
        note(&format!("  {}", String::from_utf8_lossy(&line).trim_end()));
        line.clear();
    }
    Ok(())
}

/// Starts the reboot, and waits until it ends the connection.
async fn shut_down(rollout: &Rollout, index: usize) -> Result<(), Error> {
    let host = &rollout.hosts[index];
    print_line(&format!("{}: rebooting", host.name()))?;
    let failed = host.connection.failure("run `systemctl reboot`");
    let mut session = host.connection.start(REBOOT).await.map_err(failed)?;
    match tokio::time::timeout(rollout.timeout, session.read_line()).await {
        Ok(Ok(refusal)) => Err(failed(std::io::Error::other(refusal.trim().to_owned()))),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Lets the managers spread the tasks over the rebooted nodes, and then removes the labels that make them do so.
async fn finish(rollout: &Rollout) -> Result<(), Error> {
    let manager = rollout.manager(0);
    let obstacle = async || {
        let tasks: Vec<Task> = manager.get("/tasks", "list the tasks").fetch().await?;
        Ok(is_migrating(&tasks, &list_nodes(manager).await?).then(|| "some are moving".to_owned()))
    };
    if let Err(error) = rollout
        .wait("the tasks are rebalanced", REBALANCE_QUIET, obstacle)
        .await
    {
        note(&format!("WARNING: {}", chain(&error)));
    }
    for index in 0..rollout.hosts.len() {
        set_label(rollout, index, REBOOT_FROM, None).await?;
    }
    Ok(())
}

/// Returns whether some slot has two tasks on ready nodes.
fn is_migrating(tasks: &[Task], nodes: &[Node]) -> bool {
    let ready: BTreeSet<&String> = nodes
        .iter()
        .filter(|node| node.status.state == NodeState::Ready)
        .map(|node| &node.id)
        .collect();
    let is_active = |task: &&Task| task.status.state <= TaskState::Running && ready.contains(&task.node_id);
    let mut slots = BTreeSet::new();
    let mut replicas = tasks
        .iter()
        .filter(is_active)
        .filter(|task| task.slot > 0 && task.job_iteration.is_none());
    replicas.any(|task| !slots.insert((&task.service_id, task.slot)))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_host_is_done_only_if_it_has_booted_since_it_was_labelled() {
        let mut labelled = Node::default();
        labelled.spec.labels.insert(REBOOT_FROM.to_owned(), "first".to_owned());
        assert!(has_rebooted(&labelled, "second"));
        assert!(!has_rebooted(&labelled, "first"));
        assert!(!has_rebooted(&Node::default(), "second"));
    }

    #[test]
    fn only_the_managers_must_know_maintenance() {
        let node = |format: u32, manager| {
            from_value(json!({"Description": {"Engine": {"FormatVersion": format}}, "ManagerStatus": manager})).unwrap()
        };
        assert!(check_managers(&[node(15, json!({})), node(11, json!(null))]).is_ok());
        assert!(check_managers(&[node(15, json!({})), node(14, json!({}))]).is_err());
    }

    #[test]
    fn a_migration_lasts_until_the_old_task_has_stopped_or_its_node_is_lost() {
        let nodes: Vec<Node> = from_value(json!([{"ID": "up", "Status": {"State": "ready"}}])).unwrap();
        let beside_new = |node: &str, state: &str| {
            let task = |node, state| json!({"Slot": 1, "NodeID": node, "Status": {"State": state}});
            is_migrating(
                &from_value::<Vec<Task>>(json!([task(node, state), task("up", "starting")])).unwrap(),
                &nodes,
            )
        };
        assert!(beside_new("up", "running"));
        assert!(!beside_new("up", "shutdown"));
        assert!(!beside_new("down", "running"));
    }
}
