//! Checks that the hosts which a reboot or an upgrade has finished stay healthy.
//!
//! The check comes before each further host, and before the command reports success. A daemon must still be the same
//! process. A fault may take a while to show, so the hosts are also *monitored* for a period in which no task may exit:
//! after the first host, after the last one, and whenever a task has exited since the previous check.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use shoal_api::types::{Node, Service, Task, Timestamp};
use shoal_client::Client;
use shoal_client::nodes::list_nodes;
use shoal_console::error::Error;
use shoal_console::streams::note;

use crate::connection::Connection;
use crate::exits::Exits;
use crate::limits::MONITOR_INTERVAL;
use crate::nodes::{list_services, task_history};
use crate::spare::{Restart, absence, fails_on_node};
use crate::{runner, script};

pub(crate) const FIND_DAEMON: &str = include_str!("../scripts/find-daemon.sh");
const DAEMON_STILL_RUNS: &str = include_str!("../scripts/daemon-still-runs.sh");

/// A host whose turn is over, in this command or an earlier one.
pub(crate) struct FinishedHost<'a> {
    pub(crate) node: &'a Node,
    pub(crate) connection: &'a Connection,
}

/// What follows a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Host,
    Success,
}

/// What is known of the finished hosts.
#[derive(Debug)]
pub(crate) struct Monitor {
    period: Duration,
    exits: Exits,
    /// The directory in /proc of each daemon, by its node's ID.
    daemons: BTreeMap<String, String>,
    /// A monitoring period has passed. [`Self::note_change`] clears this once.
    has_monitored: bool,
    /// This command has upgraded or rebooted a host. Hosts that were already done when it began do not count.
    has_changed_host: bool,
}

/// A task's exit on a finished host.
struct Exit {
    service: String,
    host: String,
    node_id: String,
}

impl Monitor {
    /// Prepares the checks for a run that `began` at this time.
    pub(crate) async fn new(manager: &Client, period: Duration, began: Timestamp) -> Result<Self, Error> {
        let tasks: Vec<Task> = manager.get("/tasks", "list the tasks").fetch().await?;
        Ok(Self {
            period,
            exits: Exits::new(&tasks, began),
            daemons: BTreeMap::new(),
            has_monitored: false,
            has_changed_host: false,
        })
    }

    /// Returns a warning for each service with slots that are not monitored.
    pub(crate) fn warnings(&self, services: &[Service]) -> Vec<String> {
        let ignored = services.iter().filter(|service| self.exits.has_unstable_slot(service));
        ignored
            .map(|service| {
                format!(
                    "tasks of service {} already keep exiting, so those are not monitored",
                    service.spec.name
                )
            })
            .collect()
    }

    /// Starts to watch a finished host: records its daemon's process, and disregards the tasks that have exited so far.
    pub(crate) async fn add(
        &mut self,
        manager: &Client,
        host: &FinishedHost<'_>,
        restart: Restart,
    ) -> Result<(), Error> {
        match host
            .connection
            .run("find the daemon", &find_daemon_script(restart))
            .await
        {
            // A reboot does not need the unit shoald.service. Without it, only the node's state is checked.
            Ok(process) if process.is_empty() => {}
            Ok(process) => {
                self.daemons.insert(host.node.id.clone(), process.trim().to_owned());
            }
            Err(error) if restart == Restart::Host => {
                let name = &host.node.description.hostname;
                note(&format!(
                    "WARNING: the daemon on {name} is not monitored for restarts: {error}"
                ));
            }
            Err(error) => return Err(error),
        }
        let tasks = task_history(manager, host.node).await?;
        let _during_its_turn = self.exits.take_new(&tasks);
        Ok(())
    }

    /// Notes that this command has upgraded or rebooted a host. The first such host gets a monitoring period, even if
    /// one has already passed for the hosts that were done before the command began.
    pub(crate) fn note_change(&mut self) {
        if !self.has_changed_host {
            self.has_changed_host = true;
            self.has_monitored = false;
        }
    }

    /// Fails unless the `hosts` have stayed healthy since they were added.
    pub(crate) async fn check(
        &mut self,
        manager: &Client,
        hosts: &[FinishedHost<'_>],
        next: Next,
    ) -> Result<(), Error> {
        if hosts.is_empty() {
            return Ok(());
        }
        let exits = self.poll(manager, hosts).await?;
        for Exit { service, host, .. } in &exits {
            note(&format!(
                "WARNING: a task of service {service} has exited on {host} since that host's turn"
            ));
        }
        let must_monitor = !self.has_monitored || !exits.is_empty() || next == Next::Success;
        if must_monitor && !self.period.is_zero() {
            self.monitor(manager, hosts).await?;
            check_recovered(manager, hosts, &exits).await?;
        }
        let mut nodes = list_nodes(manager).await?;
        nodes.retain(|node| hosts.iter().any(|host| host.node.id == node.id));
        match nodes.iter().find_map(absence) {
            Some(absence) => Err(daemon_error(format!(
                "{absence}, although it was healthy after its turn"
            ))),
            None => Ok(()),
        }
    }

    async fn monitor(&mut self, manager: &Client, hosts: &[FinishedHost<'_>]) -> Result<(), Error> {
        note(&format!(
            "Monitoring the finished hosts for {} s.",
            self.period.as_secs()
        ));
        let mut follow = runner::follow()?;
        let started = Instant::now();
        while started.elapsed() < self.period {
            follow.pause_for(MONITOR_INTERVAL).await?;
            if let Some(exit) = self.poll(manager, hosts).await?.first() {
                return Err(exit.error());
            }
        }
        self.has_monitored = true;
        Ok(())
    }

    /// Fails if a daemon has ended. Returns the exits of tasks since the last poll.
    async fn poll(&mut self, manager: &Client, hosts: &[FinishedHost<'_>]) -> Result<Vec<Exit>, Error> {
        try_join_all(hosts.iter().map(|host| self.check_daemon(host))).await?;
        let services = list_services(manager).await?;
        let mut exits = Vec::new();
        for host in hosts {
            let tasks = task_history(manager, host.node).await?;
            let vanished = self.exits.take_vanished(&host.node.id, &tasks, &services);
            let mut exited = self.exits.take_new(&tasks);
            exited.extend(&vanished);
            for service in &services {
                if exited.iter().any(|task| task.service_id == service.id) {
                    exits.push(Exit {
                        service: service.spec.name.clone(),
                        host: host.node.description.hostname.clone(),
                        node_id: host.node.id.clone(),
                    });
                }
            }
        }
        Ok(exits)
    }

    async fn check_daemon(&self, host: &FinishedHost<'_>) -> Result<(), Error> {
        let Some(process) = self.daemons.get(&host.node.id) else {
            return Ok(());
        };
        let script = script::render(DAEMON_STILL_RUNS, &[("DAEMON", process)]);
        let answer = host.connection.run("check the daemon", &script).await?;
        if answer.is_empty() {
            let name = &host.node.description.hostname;
            return Err(daemon_error(format!(
                "the daemon on {name} has not kept running since that host's turn"
            )));
        }
        Ok(())
    }
}

impl Exit {
    fn error(&self) -> Error {
        let Self { service, host, .. } = self;
        Error::Task {
            message: format!("service {service} has not kept running on {host} since that host's turn"),
            hint: format!(
                "`shoal service ps --no-trunc {service}` shows why; fix it and run the same command again, or add \
                 --monitor 0s if its exits are expected"
            ),
        }
    }
}

/// Returns a script that prints the daemon's directory in /proc. If systemd runs no daemon, the script fails in an
/// upgrade, and prints nothing in a reboot.
fn find_daemon_script(restart: Restart) -> String {
    let script = script::render(FIND_DAEMON, &[]) + "echo \"$DAEMON\"\n";
    match restart {
        Restart::Daemon => script,
        Restart::Host => format!("({script}) || true\n"),
    }
}

/// Fails if a task that has exited is still not replaced.
async fn check_recovered(manager: &Client, hosts: &[FinishedHost<'_>], exits: &[Exit]) -> Result<(), Error> {
    let services = list_services(manager).await?;
    for exit in exits {
        let service = services.iter().find(|service| service.spec.name == exit.service);
        let host = hosts.iter().find(|host| host.node.id == exit.node_id);
        if let (Some(service), Some(host)) = (service, host)
            && fails_on_node(service, &task_history(manager, host.node).await?)
        {
            return Err(exit.error());
        }
    }
    Ok(())
}

fn daemon_error(message: String) -> Error {
    Error::Task {
        message,
        hint: "`journalctl -u shoald` on that host shows why; if a new release crashes, upgrade to a repaired package"
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_has_ended_if_its_process_is_gone_or_is_another_program() {
        let script = format!(
            r#"root=$(mktemp -d) && cd "$root" && mkdir 1 2 && echo shoald >1/comm && echo sleep >2/comm
            for DAEMON in 1 2 3; do echo "$DAEMON"; ({DAEMON_STILL_RUNS}) || echo failed; done
            rm -r "$root""#
        );
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "1\nyes\n2\n3\n");
    }

    #[test]
    fn a_missing_unit_is_a_failure_only_in_an_upgrade() {
        for restart in [Restart::Daemon, Restart::Host] {
            let script = format!("grep() {{ false; }}\n{}", find_daemon_script(restart));
            let output = std::process::Command::new("sh")
                .args(["-ec", &script])
                .output()
                .unwrap();
            assert_eq!(output.status.success(), restart == Restart::Host);
            assert!(output.stdout.is_empty());
        }
    }
}
