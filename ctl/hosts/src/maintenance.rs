//! Asks the leader for permission before a reboot, an upgrade or a retirement takes a node down.
//!
//! - A *run* is the managers' record of one such command. A swarm has at most one, so it acts as a lock. The client
//!   renews it like a lease. If the client fails or dies, the run is *abandoned*, and the same command can resume it.
//! - A *grant* is the leader's permission for a run to take one node down. The client releases it when the node is
//!   back.
//!
//! The leader makes all decisions; see `maintenance.rs` in the manager's core. Managers from before format version 17
//! have no runs. With those, this module sends no maintenance requests.

use std::hash::{BuildHasher, RandomState};

use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_api::types::{MaintenanceRenewal, MaintenanceRequest, MaintenanceRun, Node, Timestamp};
use shoal_client::Client;
use shoal_client::maintenance::{PATH, change_run, describe, fetch_run};
use shoal_client::nodes::list_nodes;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_syntax::maintenance::{MaintenancePurpose, RunState};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::limits::{HOST_POLL_INTERVAL, RUN_FAREWELL, RUN_RENEWAL};
use crate::runner::wait_until;

/// The first format version whose managers grant maintenance.
const GRANTS_VERSION: u32 = 17;

/// This command's run.
#[derive(Debug)]
pub(crate) struct Maintenance {
    purpose: MaintenancePurpose,
    /// A digest of the command's arguments. They may contain secrets, so the managers get only the digest.
    arguments: String,
    /// A random value by which the managers recognize this client's requests.
    token: String,
    /// All managers supported runs and grants when the command began.
    has_grants: bool,
    /// The unfinished run that the swarm had when the command began.
    earlier: Option<MaintenanceRun>,
    /// The manager that gets the requests, once the run has begun. Dropping it ends the renewals.
    manager: Option<watch::Sender<Client>>,
    /// A node has been granted, in this run or the one that it resumes.
    has_worked: bool,
}

impl Maintenance {
    /// Looks for another run, and changes nothing. Two commands are the same if they have the same `arguments`.
    ///
    /// # Errors
    /// Fails if another client is at work.
    pub(crate) async fn inspect(
        client: &Client,
        purpose: MaintenancePurpose,
        arguments: &[&str],
    ) -> Result<Self, Error> {
        let has_grants = grants_maintenance(&list_nodes(client).await?);
        let earlier = if has_grants {
            unfinished_run(client).await?
        } else {
            None
        };
        Ok(Self {
            purpose,
            arguments: shoal_syntax::hex::encode(Sha256::digest(json!(arguments).to_string())),
            token: format!("{:016x}", RandomState::new().hash_one(0)),
            has_grants,
            earlier,
            manager: None,
            has_worked: false,
        })
    }

    /// Returns the run that this command continues.
    pub(crate) fn resumed(&self) -> Option<&MaintenanceRun> {
        self.earlier.as_ref().filter(|run| {
            run.state == RunState::Abandoned && run.purpose == self.purpose && run.arguments == self.arguments
        })
    }

    /// Returns when the abandoned run began that this command resumes or replaces.
    pub(crate) fn unfinished_since(&self) -> Option<Timestamp> {
        let abandoned = self.earlier.as_ref().filter(|run| run.state == RunState::Abandoned)?;
        Some(abandoned.created_at)
    }

    /// Returns whether the resumed run has stopped during this node's turn.
    pub(crate) fn has_stopped_at(&self, node: &Node) -> bool {
        self.resumed().is_some_and(|run| run.node_id == node.id)
    }

    /// Returns whether the swarm has an unfinished run of another kind, such as a reboot before this upgrade.
    pub(crate) fn replaces_other_kind(&self) -> bool {
        self.earlier.as_ref().is_some_and(|run| run.purpose != self.purpose)
    }

    /// Returns the plan's line about an earlier run.
    pub(crate) fn describe(&self) -> Option<String> {
        let earlier = describe(self.earlier.as_ref()?);
        Some(match self.resumed() {
            Some(_) => format!("This resumes {earlier}."),
            None => format!("This replaces {earlier}, which was not finished. No host counts as done because of it."),
        })
    }

    /// Returns the plan's warning if the managers are too old to keep other clients out.
    pub(crate) fn lock_warning(&self) -> Option<String> {
        if self.has_grants {
            return None;
        }
        Some(format!(
            "maintenance has no lock until all managers have format version {GRANTS_VERSION}; make sure that nobody \
             else upgrades, reboots or retires a node meanwhile"
        ))
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.manager.is_some()
    }

    /// Sends the further requests to `manager`, and begins the run if the managers can grant maintenance by now.
    pub(crate) async fn work_with(&mut self, manager: &Client) -> Result<(), Error> {
        if let Some(current) = &self.manager {
            current.send_replace(manager.clone());
            return Ok(());
        }
        if !grants_maintenance(&list_nodes(manager).await?) {
            return Ok(());
        }
        let request = MaintenanceRequest::Begin {
            token: self.token.clone(),
            owner: owner(),
            purpose: self.purpose,
            arguments: self.arguments.clone(),
            resumes: self.resumed().map(|run| run.id.clone()),
        };
        send(manager, "begin the maintenance", &request).await?;
        self.has_worked = self.resumed().is_some();
        let (sender, receiver) = watch::channel(manager.clone());
        shoal_spawn::spawn(renew(receiver, self.token.clone()));
        self.manager = Some(sender);
        Ok(())
    }

    /// Fails unless the leader lets the node go down now. A reboot's grant also puts the node in maintenance.
    pub(crate) async fn ask_for(&mut self, node: &Node) -> Result<(), Error> {
        let request = MaintenanceRequest::Grant {
            token: self.token.clone(),
            node: node.id.clone(),
        };
        self.send("take the node down", &request).await?;
        self.has_worked = true;
        Ok(())
    }

    /// Releases the current grant, so that another node may go down.
    pub(crate) async fn release(&self) -> Result<(), Error> {
        let token = self.token.clone();
        self.send("end the node's maintenance", &MaintenanceRequest::Release { token })
            .await
    }

    /// Ends the run with the command's `outcome`. A run that fails after its first grant stays on record, so that it
    /// can be resumed. After a failure, `fallback` is tried if the manager does not answer, because Ctrl-C also ends
    /// the SSH connections.
    pub(crate) async fn end(&self, outcome: Result<(), Error>, fallback: &Client) -> Result<(), Error> {
        let token = self.token.clone();
        let Err(error) = outcome else {
            return self
                .send("finish the maintenance", &MaintenanceRequest::Finish { token })
                .await;
        };
        let request = if self.has_worked {
            MaintenanceRequest::Stop { token }
        } else {
            MaintenanceRequest::Finish { token }
        };
        if let Some(manager) = self.current_manager() {
            for client in [&manager, fallback] {
                let answer = timeout(RUN_FAREWELL, change_run(client, "stop the maintenance", &request)).await;
                let is_accepted = matches!(answer, Ok(Ok(())));
                if is_accepted {
                    break;
                }
            }
        }
        Err(error)
    }

    fn current_manager(&self) -> Option<Client> {
        self.manager.as_ref().map(|manager| manager.borrow().clone())
    }

    /// Sends a request, or does nothing if the run has not begun.
    async fn send(&self, action: &'static str, request: &MaintenanceRequest) -> Result<(), Error> {
        match self.current_manager() {
            Some(manager) => send(&manager, action, request).await,
            None => Ok(()),
        }
    }
}

/// Returns whether all managers are new enough for runs and grants.
fn grants_maintenance(nodes: &[Node]) -> bool {
    let mut managers = nodes.iter().filter(|node| node.manager_status.is_some());
    managers.all(|node| node.description.engine.format_version >= GRANTS_VERSION)
}

/// Returns the run that the swarm has on record, and fails if another client is still renewing it. The run of a killed
/// client counts as running for a few more seconds, so this waits until the run is either renewed or abandoned.
async fn unfinished_run(client: &Client) -> Result<Option<MaintenanceRun>, Error> {
    let Some(first) = fetch_run(client).await? else {
        return Ok(None);
    };
    // A run without arguments is from a client that asks for no grants and never renews, so waiting would show nothing.
    // It is returned even if it is running, and the leader decides whether it is in the way.
    if first.state != RunState::Running || first.arguments.is_empty() {
        return Ok(Some(first));
    }
    note(&format!("Checking whether {} is still running.", describe(&first)));
    loop {
        // `Follow` would take over Ctrl-C for good, which must still end the process at the plan's question.
        sleep(HOST_POLL_INTERVAL).await;
        let Some(run) = fetch_run(client).await? else {
            return Ok(None);
        };
        if run.state != RunState::Running {
            return Ok(Some(run));
        }
        if run.renewed_at != first.renewed_at {
            return Err(Error::Task {
                message: format!("{} is still running", describe(&run)),
                hint: "wait until it has finished; `shoal swarm maintenance` shows it".to_owned(),
            });
        }
    }
}

/// Sends a request, and repeats it during an election.
async fn send(manager: &Client, action: &'static str, request: &MaintenanceRequest) -> Result<(), Error> {
    let attempt = async || change_run(manager, action, request).await.map(|()| true);
    wait_until("the managers answer", attempt).await
}

/// Renews the run until the sender is dropped. A failure needs no handling: if the run is lost, its next grant fails.
async fn renew(manager: watch::Receiver<Client>, token: String) {
    let renewal = MaintenanceRenewal { token };
    loop {
        sleep(RUN_RENEWAL).await;
        let is_sender_dropped = manager.has_changed().is_err();
        if is_sender_dropped {
            return;
        }
        let client = manager.borrow().clone();
        let call = client
            .post(format!("{PATH}/renew"), "renew the maintenance")
            .json(&renewal);
        let _ignored = timeout(RUN_RENEWAL, call.done()).await;
    }
}

/// Returns `USER@HOST` for this machine.
fn owner() -> String {
    let user = ["USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string());
    let owner = format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy());
    owner.replace(char::is_control, "")
}
