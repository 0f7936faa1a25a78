//! Sends the notifications that the core's planner returns, and reports the results to the leader. A channel is a
//! destination for notifications, such as a chat, a mailbox or a webhook.
//!
//! A channel's URL and secret appear in no error and no log.

mod channel;
mod excerpts;
mod formats;
mod http;
mod mail;
mod oauth;
mod outage_file;
mod secrets;
mod smtp;

use std::path::Path;
use std::sync::Arc;

use shoal_manager_core::alerts::{Due, FailureScope, Message, Planner, SendError, Standing, find_channel};
use shoal_manager_core::{Change, problems};
use shoal_proto::model::{AlertRequest, ChannelKind, ControlRequest, Reachability};
use shoal_spawn::boxed;
use tokio::sync::{Mutex, broadcast};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::Clock;
use crate::limits::{ALERT_PASS_INTERVAL, ALERT_SEND_TIMEOUT, LEADER_SEARCH_VALIDITY, LEADER_WAIT, MAIL_SEND_TIMEOUT};
use crate::log_broker::now;
use crate::{ChangeSet, LocalStatus, ManagerHandle, OtherManagers};
pub use channel::parse_channel;
use outage_file::OutageFile;

/// Keeps an announced outage for the next manager that this node starts, even after a restart of the daemon.
/// [`maintain`] holds the lock until its manager exits.
#[derive(Debug)]
pub struct Memory(Mutex<OutageFile>);

impl Memory {
    /// Loads what the last daemon has left in the swarm's directory.
    #[must_use]
    pub fn open(directory: &Path) -> Self {
        Self(Mutex::new(OutageFile::open(directory.join("outage"))))
    }
}

/// The result of a background job.
enum Finished {
    Sent(Box<Message>, Result<(), SendError>),
    /// The leader has stored this report.
    Reported(Box<AlertRequest>),
    /// The planner repeats a report until it is stored, so a failure needs no handling.
    ReportFailed,
    /// Whether another manager has answered that it leads.
    Searched(bool),
}

/// The search for a leader by a manager that knows of none. That leader reports this manager, which then stays silent.
#[derive(Default)]
struct LeaderSearch {
    is_running: bool,
    found_at: Option<Instant>,
}

/// Sends the notifications that are due, and plans again after each change. Returns when the manager exits.
pub async fn maintain(manager: &ManagerHandle, memory: &Memory) {
    let mut outage_file = memory.0.lock().await;
    let mut planner = Planner::new(manager.node(), problems::without_leader, outage_file.report());
    let mut clock = Clock::default();
    let mut jobs = JoinSet::new();
    let mut search = LeaderSearch::default();
    loop {
        let mut changes = manager.subscribe_changes();
        let status = manager.local_status();
        let knows_leader = status.members.iter().any(|member| member.is_leader);
        if knows_leader {
            search.found_at = None;
        } else if !search.is_running {
            search.is_running = true;
            jobs.spawn(boxed(search_for_leader(manager.clone())));
        }
        let has_leader = knows_leader || search.found_at.is_some_and(|at| at.elapsed() < LEADER_SEARCH_VALIDITY);
        let Some(due) = plan(manager, &mut planner, &status, has_leader, &mut clock).await else {
            return;
        };
        for message in due.messages {
            jobs.spawn(boxed(deliver(manager.clone(), message)));
        }
        for request in due.reports {
            jobs.spawn(boxed(report(manager.clone(), request)));
        }
        let pause = due.wake.map(|at| at.since(clock.now()));
        tokio::select! {
            Some(Ok(finished)) = jobs.join_next() => match finished {
                Finished::Sent(message, result) => planner.sent(*message, result, clock.now()),
                Finished::Reported(request) => planner.stored(&request),
                Finished::ReportFailed => {}
                Finished::Searched(is_found) => {
                    search.is_running = false;
                    if is_found {
                        search.found_at = Some(Instant::now());
                    }
                }
            },
            () = relevant_change(&mut changes) => {}
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            next = manager.wait_for_status(|next| *next != status) => if next.is_none() { return },
        }
        outage_file.set(planner.unreported_outage()).await;
    }
}

/// Searches after a pause, which an ordinary election does not outlast.
async fn search_for_leader(manager: ManagerHandle) -> Finished {
    sleep(LEADER_WAIT).await;
    let knows_leader = manager.local_status().members.iter().any(|member| member.is_leader);
    Finished::Searched(!knows_leader && manager.search_for_leader().await == OtherManagers::HaveLeader)
}

/// Waits for a change that can affect notifications, and then a little longer, so that one pass handles a burst.
async fn relevant_change(changes: &mut broadcast::Receiver<Arc<ChangeSet>>) {
    let is_relevant = |change: &Change| {
        matches!(
            change,
            Change::ProblemRecord(_) | Change::AlertChannel(_) | Change::Silence(_) | Change::Cluster(_)
        )
    };
    while let Ok(set) = changes.recv().await {
        if set.resynced || set.changes.iter().any(is_relevant) {
            break;
        }
    }
    sleep(ALERT_PASS_INTERVAL).await;
}

/// Asks the planner what is due. Returns `None` if the manager has exited.
async fn plan(
    manager: &ManagerHandle,
    planner: &mut Planner,
    status: &LocalStatus,
    swarm_has_leader: bool,
    clock: &mut Clock,
) -> Option<Due> {
    let mut tables = manager.tables().await?;
    let has_channels = tables.alert_channels().next().is_some();
    // A leader without channels has nothing to send. It plans as a follower, which saves the quorum read.
    let sends_as_leader = status.is_leader && has_channels;
    let standing = if sends_as_leader {
        // A read confirms the quorum, and makes a new leader apply its predecessor's last entries. If it fails, the
        // tables may be stale, so send nothing and try again shortly.
        if manager.call_locally(ControlRequest::GetCluster, None).await.is_err() {
            return Some(Due {
                wake: Some(clock.now() + ALERT_PASS_INTERVAL),
                ..Due::default()
            });
        }
        tables = manager.tables().await?;
        Standing::Leader
    } else if swarm_has_leader {
        Standing::Follower
    } else {
        let reachable_others = status
            .members
            .iter()
            .filter(|peer| peer.reachability == Reachability::Reachable)
            .map(|peer| peer.member.node)
            .filter(|node| *node != manager.node());
        Standing::Leaderless(reachable_others.collect())
    };
    Some(planner.plan(&tables, &standing, clock.now()))
}

async fn deliver(manager: ManagerHandle, mut message: Message) -> Finished {
    excerpts::read(&manager, &mut message).await;
    let result = send(&message).await;
    if let Err(error) = &result {
        tracing::warn!(
            channel = message.channel.spec.name,
            error = error.message,
            "failed to send a notification"
        );
    }
    Finished::Sent(Box::new(message), result)
}

/// Asks the leader to store what was sent or has failed.
async fn report(manager: ManagerHandle, request: AlertRequest) -> Finished {
    let request = Box::new(request);
    let change = ControlRequest::Alert {
        request: request.clone(),
    };
    match manager.call(change).await {
        Ok(_) => Finished::Reported(request),
        Err(error) => {
            tracing::debug!(%error, "failed to store the result of a notification");
            Finished::ReportFailed
        }
    }
}

/// Sends a test message from this manager to the channel `name`. Success clears the channel's recorded failure.
///
/// # Errors
/// Fails with a message for the user.
pub async fn test(manager: &ManagerHandle, name: &str) -> Result<(), String> {
    let tables = manager
        .snapshot(LEADER_WAIT)
        .await
        .map_err(|error| error.message)?
        .into_tables();
    let channel = find_channel(&tables, name).map_err(|error| error.message)?;
    if tables.is_drill() {
        return Err("this swarm is a drill, which sends no messages".to_owned());
    }
    if tables.is_paused() && channel.spec.kind == ChannelKind::Heartbeat {
        return Err("the heartbeat is paused: if the old swarm is gone, run `shoal swarm resume`".to_owned());
    }
    send(&Message::test(&tables, channel, now()))
        .await
        .map_err(|error| error.message)?;
    let delivered = AlertRequest::Delivered {
        channel: channel.id,
        records: Vec::new(),
    };
    report(manager.clone(), delivered).await;
    Ok(())
}

async fn send(message: &Message) -> Result<(), SendError> {
    let spec = &message.channel.spec;
    // The heartbeat channel of a restored swarm has no URL. Its recorded failure explains why, so return that.
    if spec.url.0.is_empty()
        && let Some(failure) = &message.channel.failure
    {
        return Err(failure.message.clone().into());
    }
    let sending = async {
        match spec.kind {
            ChannelKind::Email => smtp::send(message).await,
            _ => http::send(message).await,
        }
    };
    let limit = if spec.kind == ChannelKind::Email {
        MAIL_SEND_TIMEOUT
    } else {
        ALERT_SEND_TIMEOUT
    };
    let timed_out = |_| SendError {
        message: format!("{} did not respond within {limit:?}", spec.destination),
        retry_after: None,
        // A user's own program may hang on one message.
        scope: if spec.kind == ChannelKind::Webhook {
            FailureScope::Unclear
        } else {
            FailureScope::Channel
        },
    };
    timeout(limit, sending).await.map_err(timed_out)?
}

#[cfg(test)]
mod tests;
