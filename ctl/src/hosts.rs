//! The commands that act on hosts over SSH.
//!
//! `ssh` logs in, `locate` finds a node's host, and `package` installs release files. For `swarm create` and `node add`,
//! `survey` and `probe` collect facts without changing a host, `plan` and `addresses` decide without I/O, and `join`
//! carries the plan out, also for `migrate start`. `upgrade` and `reboot` share the loop in `rolling`, whose decisions are in `spare`.

mod addresses;
mod context;
mod firewall;
mod join;
mod locate;
mod package;
mod plan;
mod probe;
mod reboot;
mod retire;
mod rolling;
mod spare;
mod ssh;
mod survey;
mod upgrade;

use std::io::{self, IsTerminal};
use std::time::Instant;

use clap::Args;
use shoal_api::types::{Node, NodeSpec, Task};
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_console::limits::POLL_INTERVAL;
use shoal_console::streams::{agrees, note};
use shoal_syntax::reason::ErrorCode;

use crate::limits::MEMBERSHIP_TIMEOUT;

pub(crate) use addresses::Subnet;
pub(crate) use join::{AddArgs, CreateArgs, Run, SetupFlags, add, create};
pub(crate) use locate::LocateFlags;
pub(crate) use plan::Takeover;
pub(crate) use probe::serve_probes;
pub(crate) use reboot::{RebootArgs, reboot};
pub(crate) use retire::{RetireArgs, retire};
pub(crate) use ssh::{Destination, Session, Ssh};
pub(crate) use survey::Host;
pub(crate) use upgrade::{UpgradeArgs, upgrade};

#[derive(Args, Debug)]
pub(crate) struct ConfirmFlags {
    /// Check the hosts and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
}

impl ConfirmFlags {
    /// Returns whether to carry out the plan that was just shown. Fails if the user declines.
    fn proceed(&self) -> Result<bool, Error> {
        if self.dry_run {
            note("Nothing was changed, because this is a dry run.");
            return Ok(false);
        }
        confirm(self.yes, "Continue?").map(|()| true)
    }
}

/// Returns whether a command with this value of `--yes` asks its questions.
pub(crate) fn asks(yes: bool) -> bool {
    !yes && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails if the user is asked, and declines.
pub(crate) fn confirm(yes: bool, question: &str) -> Result<(), Error> {
    if asks(yes) && !agrees(question)? {
        return Err(Error::Activity { message: "the plan was declined, and nothing was changed".to_owned() });
    }
    Ok(())
}

/// Lists the tasks that should be running on the node.
async fn list_tasks(client: &Client, node: &Node) -> Result<Vec<Task>, Error> {
    let filter = |key: &str, value: &str| (key.to_owned(), [(value.to_owned(), true)].into());
    let filters = Filters::from([filter("node", &node.id), filter("desired-state", "running")]);
    client.get("/tasks", "list the tasks").filters(&filters).fetch().await
}

/// Changes a node's spec, unless that makes no difference.
async fn set_node(client: &Client, id: &str, change: impl Fn(&mut NodeSpec)) -> Result<(), Error> {
    let update = async || {
        let node: Node = client.get(format!("/nodes/{id}"), "inspect the node").fetch().await?;
        let mut spec = node.spec.clone();
        change(&mut spec);
        if spec != node.spec {
            let call = client.post(format!("/nodes/{id}/update"), "update the node");
            call.query("version", node.version.index.to_string()).json(&spec).done().await?;
        }
        Ok(true)
    };
    wait_until("the node is updated", update).await
}

/// Repeats `is_done` until it returns true. It outlasts an election and concurrent updates.
pub(crate) async fn wait_until(goal: &str, is_done: impl AsyncFn() -> Result<bool, Error>) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        let error = match is_done().await {
            Ok(true) => return Ok(()),
            Ok(false) => Error::Task {
                message: format!("gave up waiting until {goal}"),
                hint: "`shoal node ls` and `shoal doctor` show why; then run the command again".to_owned(),
            },
            Err(error @ Error::Api { code: Some(ErrorCode::OutOfSequence), .. }) => error,
            Err(error) if error.is_transient() => error,
            Err(error) => return Err(error),
        };
        if started.elapsed() > MEMBERSHIP_TIMEOUT {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
