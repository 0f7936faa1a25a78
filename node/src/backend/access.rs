//! API backend that identifies the client of a connection, and admits users to the containers of tasks.
//!
//! Only managers store the users. To *admit* a user, a manager checks the user's right for the task, and replaces the
//! caller with one whose rights are limited to that container. The request continues as that caller on the task's node.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use shoal_api::{AccessBackend, ApiError, Caller, CallerKind, Credential, Identity, RemoteNode};
use shoal_boxed_async::boxed_async;
use shoal_engine::{ExecView, RunState};
use shoal_manager::access::authorize_task;
use shoal_manager::users::Holder;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Confinement, STACK_LABEL, container_id};
use shoal_syntax::access::{DENIED, Right, Rights};
use shoal_syntax::label::API;
use shoal_worker::{WorkerHandle, check_container};
use tokio::sync::watch;

use super::containers::container_error;
use super::control::to_api_error;
use super::remote::{AnyManager, NodeQueries, task_of_container};
use super::user_execs::UserExecs;
use super::users::user_addresses;
use crate::convert::label;
use crate::limits::ANONYMOUS_CONNECTION_LIFETIME;
use crate::swarm::now;

/// Identifies callers, and checks their rights for containers.
pub(super) struct Access {
    pub(super) nodes: NodeQueries,
    pub(super) worker: WorkerHandle,
    /// Whether this manager's store is recent enough to show that a user was revoked. Its receivers are also notified
    /// whenever a user changes, so that open connections check their rights again.
    pub(super) is_current: watch::Sender<bool>,
    pub(super) execs: UserExecs,
}

#[boxed_async]
impl AccessBackend for Access {
    async fn identify(&self, credential: Credential) -> Identity {
        let caller = match credential {
            Credential::Unix(uid) => Caller::host(format!("uid:{uid}")),
            Credential::Tcp(None) => Caller::host("tcp:"),
            Credential::Tcp(Some(der)) => {
                let name = Holder::of(&der).map(|holder| holder.name).unwrap_or_default();
                Caller::host(format!("tls:{name}"))
            }
            Credential::Task(pid) => Caller::task(&pid.and_then(|pid| self.task_of_process(pid)).unwrap_or_default()),
            Credential::User(der) => {
                let refused = |reason| Identity {
                    caller: Caller::anonymous(reason),
                    revoked: Some(tokio::time::sleep(ANONYMOUS_CONNECTION_LIFETIME).boxed()),
                };
                return self.identify_user(der).await.unwrap_or_else(refused);
            }
        };
        Identity { caller, revoked: None }
    }

    async fn admit_to_container(&self, reference: &str, right: Right) -> Result<Caller, ApiError> {
        let caller = Caller::current();
        let tables = self.nodes.swarm.control()?.tables().await?;
        // If a container of this node matches the reference, that container gets the request. The task therefore counts
        // only if there is no such container, or if it is the task's own.
        let local = self.worker.containers().inspect(reference).ok();
        let task = task_of_container(&tables, reference).filter(|task| {
            local
                .as_ref()
                .is_none_or(|view| view.record.id == container_id(task.id))
        });
        let Some(task) = task else {
            if local.is_none() {
                return Err(ApiError::no_such_container(reference));
            }
            let object = format!(
                "container {reference:?}, which is not a task's name or at least 12 digits of its container's ID"
            );
            return Err(ApiError::forbidden(Right::Administer.refusal(&caller.name, &object)));
        };
        Caller::note(|entry| entry.object = task.name());
        let confinement = authorize_task(&tables, &caller.name, &caller.rights, right, task).map_err(to_api_error)?;
        let node = task.node.and_then(|node| tables.node(node));
        // Version 10 added users and their roles.
        if node.is_some_and(|node| node.description.format_version < FormatVersion::V10) {
            return Err(ApiError::unavailable(
                "the task's node is too old to limit a user's rights: upgrade it",
            ));
        }
        let stack = task.service_labels.get(STACK_LABEL).cloned().unwrap_or_default();
        let allowed_volumes = confinement.unwrap_or_default().allowed_volumes;
        Ok(admitted_caller(&caller, stack, allowed_volumes))
    }

    fn check_volumes(&self, reference: &str, stack: &str, allowed: &[String]) -> Result<(), ApiError> {
        let record = self
            .worker
            .containers()
            .inspect(reference)
            .map_err(container_error)?
            .record;
        let confinement = Confinement {
            stack: stack.to_owned(),
            allowed_volumes: allowed.to_vec(),
        };
        check_container(self.worker.volumes(), &confinement, &record)
            .map_err(|reason| ApiError::forbidden(format!("{DENIED}{reason}")))
    }

    fn track_exec(&self, id: &str) {
        if let Ok(ExecView {
            container,
            pid: Some(pid),
            ..
        }) = self.worker.containers().execs().inspect(id)
        {
            self.execs.add(container, pid);
        }
    }

    async fn user_addresses(&self) -> Option<Vec<String>> {
        if !*self.is_current.borrow() {
            return None;
        }
        let manager = self.nodes.swarm.view().manager.clone()?;
        Some(user_addresses(&manager.tables().await?))
    }

    fn manager(&self) -> Option<Arc<dyn RemoteNode>> {
        let view = self.nodes.swarm.view();
        let is_worker = view.node.is_some() && view.manager.is_none();
        if !is_worker {
            return None;
        }
        Some(Arc::new(AnyManager {
            peers: self.nodes.peers.clone(),
            addresses: view.managers.clone(),
        }))
    }
}

/// Returns the caller that `caller` becomes when it is admitted to a container of `stack`.
fn admitted_caller(caller: &Caller, stack: String, allowed_volumes: Vec<String>) -> Caller {
    let user = if let CallerKind::User { id, serial } = caller.kind {
        Some((id, serial))
    } else {
        None
    };
    // The caller keeps only their role in the task's stack. That role gets an empty scope instead of the stack's name,
    // so that it cannot become a role for the whole swarm, whatever the task's stack label says.
    let empty_scope = "";
    let role = caller.rights.role(Some(&stack));
    let rights = role.map(|role| Rights::of(role, empty_scope)).unwrap_or_default();
    Caller {
        name: caller.name.clone(),
        address: caller.address.clone(),
        rights,
        kind: CallerKind::Admitted {
            stack,
            volumes: allowed_volumes,
            user,
        },
    }
}

impl Access {
    pub(super) fn new(nodes: NodeQueries, worker: WorkerHandle, exec_root: &Path) -> Self {
        let execs = UserExecs::open(exec_root.join("user-execs.json"));
        Self {
            nodes,
            worker,
            is_current: watch::Sender::new(false),
            execs,
        }
    }

    /// Returns the name of the task's container in which a process runs. The name is only for the audit log, because
    /// every client of the read-only socket has the same rights.
    fn task_of_process(&self, pid: i32) -> Option<String> {
        let pid_namespace = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let wanted = pid_namespace(pid)?;
        for view in self.worker.containers().list() {
            let has_api_socket = !label(&view.record, API).is_empty();
            if has_api_socket
                && let RunState::Running { pid: init_pid, .. } = &view.state
                && pid_namespace(*init_pid).as_ref() == Some(&wanted)
            {
                return Some(view.record.name.clone());
            }
        }
        None
    }

    /// Finds the user of a client certificate, or fails with the reason for refusing it. A connection keeps the rights
    /// that it began with, so the identity is revoked when those rights change, when the certificate expires or is
    /// revoked, and when this manager can no longer check that.
    async fn identify_user(&self, certificate: Option<Vec<u8>>) -> Result<Identity, String> {
        let Holder { name, key, expires } = certificate
            .as_deref()
            .and_then(Holder::of)
            .ok_or("the client has no certificate: import a user's context, or run shoal login --oidc")?;
        let mut is_current = self.is_current.subscribe();
        let manager = match self.nodes.swarm.view().manager.clone() {
            Some(manager) if *is_current.borrow() => manager,
            Some(_) | None => {
                return Err(
                    "this manager has no leader, so it cannot check users: use another, or its Unix socket".to_owned(),
                );
            }
        };
        let look_up_user = move || {
            let manager = manager.clone();
            async move { manager.tables().await?.user_with(key?).cloned() }
        };
        let user = look_up_user()
            .await
            .ok_or_else(|| format!("the certificate of {name} was revoked: ask an administrator for a new one"))?;
        let caller = Caller {
            name,
            address: String::new(),
            kind: CallerKind::User {
                id: user.id.bits(),
                serial: user.serial,
            },
            rights: user.rights.clone(),
        };
        let rights_changed = async move {
            while is_current.changed().await.is_ok() && *is_current.borrow() {
                let has_same_rights = look_up_user().await.is_some_and(|stored| stored.rights == user.rights);
                if !has_same_rights {
                    break;
                }
            }
        };
        let changed_or_expired = tokio::time::timeout(expires.since(now()), rights_changed);
        Ok(Identity {
            caller,
            revoked: Some(changed_or_expired.map(drop).boxed()),
        })
    }
}
