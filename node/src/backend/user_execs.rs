//! Ends the processes that a user has started with exec on this node, once that user may no longer run them.
//!
//! Each exec is the leader of its own Unix session. While such a session has a process, the node checks that its user
//! still has the right to it. A manager checks its own store, and other nodes ask a manager over the peer service
//! `users`. The sessions are saved in the exec root, because they outlive the daemon.
//!
//! A process that has left both the session and its parent cannot be told from the container's own, and is not ended.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use serde::{Deserialize, Serialize};
use shoal_api::{Caller, CallerKind};
use shoal_engine::Engine;
use shoal_fs::{Durability, state_file};
use shoal_manager::Tables;
use shoal_peer::{Handler, Stream};
use shoal_proto::model::{Id, UserId, UserKey};
use shoal_syntax::access::Right;
use tokio::sync::watch;
use tokio::time::timeout;

use super::access::Access;
use crate::limits::{AUTHORIZATION_TIMEOUT, USER_EXEC_CHECK_INTERVAL};
use crate::swarm::SwarmView;

const SERVICE: &str = "users";

/// The user who started an exec, and the scope in which that user must keep the right to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Permit {
    user: UserKey,
    /// The task's stack, or `None` for an administrator, who may have entered anything.
    stack: Option<String>,
}

impl Permit {
    /// Returns `None` unless the caller is a user.
    fn of(caller: &Caller) -> Option<Self> {
        let key = |id, serial| UserKey {
            id: UserId::from_random(id),
            serial,
        };
        match &caller.kind {
            CallerKind::User { id, serial } => Some(Self {
                user: key(*id, *serial),
                stack: None,
            }),
            CallerKind::Admitted { stack, user, .. } => {
                let (id, serial) = (*user)?;
                Some(Self {
                    user: key(id, serial),
                    stack: Some(stack.clone()),
                })
            }
            CallerKind::Host | CallerKind::Task | CallerKind::Anonymous { .. } => None,
        }
    }

    fn is_valid(&self, tables: &Tables) -> bool {
        let right = if self.stack.is_some() {
            Right::Exec
        } else {
            Right::Administer
        };
        tables
            .user_with(self.user)
            .is_some_and(|user| user.rights.has(right, self.stack.as_deref()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    permit: Permit,
    container: String,
    /// The exec's process ID on the host, which is also the session's ID.
    leader: i32,
}

impl Session {
    async fn has_ended(&self, engine: &Engine) -> bool {
        let leader = Pid::from_raw(self.leader);
        // While the leader runs, there is no need to list all processes.
        if getsid(Some(leader)) == Ok(leader) {
            return false;
        }
        engine
            .execs()
            .session_processes(&self.container, self.leader)
            .await
            .is_ok_and(|found| found.is_empty())
    }

    /// Kills the session's processes. The next check finds any process that is forked meanwhile.
    async fn kill_processes(&self, engine: &Engine) {
        let processes = engine.execs().session_processes(&self.container, self.leader).await;
        for pid in processes.unwrap_or_default() {
            tracing::info!(container = self.container, pid, "killing a process of a revoked user");
            let _already_gone = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
    }
}

/// The sessions that may still have a process. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct UserExecs {
    path: PathBuf,
    sessions: watch::Sender<Vec<Session>>,
}

impl UserExecs {
    pub(super) fn open(path: PathBuf) -> Self {
        let sessions = read_sessions(&path).unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "failed to read which execs users have started");
            Vec::new()
        });
        Self {
            path,
            sessions: watch::Sender::new(sessions),
        }
    }

    /// Records a new exec. Does nothing unless the current caller is a user.
    pub(super) fn add(&self, container: String, leader: i32) {
        if let Some(permit) = Permit::of(&Caller::current()) {
            let session = Session {
                permit,
                container,
                leader,
            };
            self.change(|sessions| sessions.push(session));
        }
    }

    /// Forgets the sessions that have ended, and returns the others.
    async fn retain_running(&self, engine: &Engine) -> Vec<Session> {
        let known = self.sessions.borrow().clone();
        let mut running = Vec::new();
        let mut ended = Vec::new();
        for session in known {
            if session.has_ended(engine).await {
                ended.push(session);
            } else {
                running.push(session);
            }
        }
        if !ended.is_empty() {
            self.change(|sessions| sessions.retain(|session| !ended.contains(session)));
        }
        running
    }

    /// Changes the list of sessions, and saves it.
    fn change(&self, change: impl FnOnce(&mut Vec<Session>)) {
        self.sessions.send_modify(|sessions| {
            change(sessions);
            // The file needs no sync, because a power cut ends the processes too.
            let save = || state_file::replace(&self.path, &serde_json::to_vec(sessions)?, Durability::Unsynced);
            if let Err(error) = save() {
                tracing::warn!(path = %self.path.display(), %error, "failed to save which execs users have started");
            }
        });
    }
}

fn read_sessions(path: &Path) -> io::Result<Vec<Session>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Checks the running sessions at intervals and kills those of revoked users, until cancelled. Also registers the
/// peer service through which other nodes have their permits checked.
pub(super) async fn end_revoked_execs(access: &Access) {
    let checker = PermitChecker {
        view: access.nodes.swarm.watch(),
        is_current: access.is_current.subscribe(),
    };
    access.nodes.peers.serve(SERVICE, Arc::new(checker.clone()));
    let engine = access.worker.containers();
    let mut sessions = access.execs.sessions.subscribe();
    while sessions.wait_for(|sessions| !sessions.is_empty()).await.is_ok() {
        tokio::time::sleep(USER_EXEC_CHECK_INTERVAL).await;
        let running = access.execs.retain_running(engine).await;
        if running.is_empty() {
            continue;
        }
        let permits: Vec<Permit> = running.iter().map(|session| session.permit.clone()).collect();
        let revoked = match checker.revoked(&permits).await {
            Some(revoked) => revoked,
            None => ask_managers(access, &permits).await,
        };
        for session in running.iter().filter(|session| revoked.contains(&session.permit)) {
            session.kill_processes(engine).await;
        }
    }
}

/// Returns the revoked permits according to the first manager that answers. If none answers, it returns no permit, so
/// nothing is ended before the next check.
async fn ask_managers(access: &Access, permits: &[Permit]) -> Vec<Permit> {
    for address in access.nodes.swarm.view().managers.clone() {
        let exchange = async {
            let mut stream = access.nodes.peers.connect_to_manager(&address, SERVICE).await?;
            stream.send(permits).await?;
            stream.receive().await
        };
        if let Ok(Ok(revoked)) = timeout(AUTHORIZATION_TIMEOUT, exchange).await {
            return revoked;
        }
    }
    Vec::new()
}

/// Checks permits against this node's store.
#[derive(Clone)]
struct PermitChecker {
    view: watch::Receiver<Arc<SwarmView>>,
    /// Whether this manager's store is recent enough to show that a user was revoked.
    is_current: watch::Receiver<bool>,
}

impl PermitChecker {
    /// Returns those of `permits` that are no longer valid, or `None` unless this is a manager that has a leader.
    async fn revoked(&self, permits: &[Permit]) -> Option<Vec<Permit>> {
        let manager = self.view.borrow().manager.clone()?;
        if !*self.is_current.borrow() {
            return None;
        }
        let mut tables = manager.tables().await?;
        if permits.iter().any(|permit| !permit.is_valid(&tables)) {
            // This manager may have yet to apply a new user or role, so it catches up with the leader before it calls a
            // permit revoked.
            tables = manager.snapshot(AUTHORIZATION_TIMEOUT).await.ok()?.into_tables();
        }
        let revoked = permits.iter().filter(|permit| !permit.is_valid(&tables));
        Some(revoked.cloned().collect())
    }
}

/// Any node may ask, because it learns only about the users who have run a command on it.
#[shoal_boxed_async::boxed_async]
impl Handler for PermitChecker {
    async fn handle(&self, _: shoal_peer::Caller, mut stream: Stream) {
        let exchange = async {
            let permits: Vec<Permit> = stream.receive().await?;
            let revoked = self.revoked(&permits).await.ok_or("this node cannot check users")?;
            Ok::<_, Box<dyn Error + Send + Sync>>(stream.send(&revoked).await?)
        };
        let _asks_again = timeout(AUTHORIZATION_TIMEOUT, exchange).await;
    }
}

#[cfg(test)]
mod formats {
    use shoal_format_tests::{Json, MessagePack};

    #[test]
    fn user_execs() {
        Json.check_samples::<super::Session>("user-exec");
        MessagePack.check_samples::<super::Permit>("user-permit");
    }
}
