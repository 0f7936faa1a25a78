//! Identifies the client whose request the current Tokio task serves, and collects the details for that request's audit
//! entry. Both are task-local values.
//!
//! Outside [`Caller::scope`] the caller has no rights, so work that loses its caller fails instead of running as root.

use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use shoal_syntax::access::{Right, Rights, UserRole, WHOLE_SWARM};

use crate::ApiError;
use crate::types::{AuditEntry, StringMap};

tokio::task_local! {
    static CALLER: Arc<Caller>;
    static ENTRY: Mutex<AuditEntry>;
}

/// A client and its rights. A manager sends this with each request that it relays, so its field names never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub name: String,
    /// An IP address, or `local`.
    pub address: String,
    pub kind: CallerKind,
    pub rights: Rights,
}

/// How a caller was identified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallerKind {
    /// A client of the daemon's own sockets, or the daemon itself.
    Host,
    /// A container that uses the read-only API socket.
    Task,
    /// A user of the swarm, who has presented a certificate.
    User { id: u128, serial: u64 },
    /// A user whom a manager has admitted to one container of `stack`. The user may run commands there only if each
    /// volume of the container belongs to the stack or is listed in `volumes`.
    Admitted {
        stack: String,
        volumes: Vec<String>,
        /// The `id` and the `serial` of the user. A manager before format version 12 does not send them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<(u128, u64)>,
    },
    /// A client that could not be identified. `reason` tells it why its requests are refused.
    Anonymous { reason: String },
}

impl Caller {
    /// Returns a client of the daemon's own sockets, which is an administrator.
    #[must_use]
    pub fn host(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            address: "local".to_owned(),
            kind: CallerKind::Host,
            rights: Rights::of(UserRole::Admin, WHOLE_SWARM),
        }
    }

    /// Returns a client of the read-only socket, in the container with this name.
    #[must_use]
    pub fn task(name: &str) -> Self {
        Self {
            kind: CallerKind::Task,
            rights: Rights::of(UserRole::Viewer, WHOLE_SWARM),
            ..Self::host(format!("task:{name}"))
        }
    }

    /// Returns a caller without rights. `reason` explains to the client why its requests are refused.
    #[must_use]
    pub fn anonymous(reason: impl Into<String>) -> Self {
        Self {
            kind: CallerKind::Anonymous { reason: reason.into() },
            rights: Rights::default(),
            ..Self::host("(anonymous)")
        }
    }

    /// Returns the caller of the current request. Outside [`Caller::scope`], that is an anonymous caller.
    #[must_use]
    pub fn current() -> Arc<Self> {
        CALLER
            .try_with(Arc::clone)
            .unwrap_or_else(|_| Arc::new(Self::anonymous("the request has no caller")))
    }

    /// Runs `work` with this caller as [`Caller::current`].
    pub fn scope<F: Future>(self: Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        CALLER.scope(self, work)
    }

    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.rights.is_admin()
    }

    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        matches!(self.kind, CallerKind::Anonymous { .. })
    }

    /// Returns whether the caller has a right for an object with these labels.
    #[must_use]
    pub fn has(&self, right: Right, labels: &StringMap) -> bool {
        self.rights
            .has(right, labels.get("com.docker.stack.namespace").map(String::as_str))
    }

    /// Returns whether the caller may see a container with these labels. Administrators and clients of the read-only
    /// socket see all containers. Other users see only those of the tasks that they may view.
    #[must_use]
    pub fn sees_container(&self, labels: &StringMap) -> bool {
        if self.is_admin() || self.kind == CallerKind::Task {
            return true;
        }
        let is_task = labels.contains_key("com.docker.swarm.task.id");
        is_task && self.has(Right::View, labels)
    }

    /// Checks for a right in the whole swarm.
    ///
    /// # Errors
    /// Fails with a refusal that names `object`.
    pub fn require(&self, right: Right, object: &str) -> Result<(), ApiError> {
        if self.rights.has(right, None) {
            Ok(())
        } else {
            Err(ApiError::forbidden(right.refusal(&self.name, object)))
        }
    }

    /// Adds details to the audit entry of the current request, if there is one.
    pub fn note(change: impl FnOnce(&mut AuditEntry)) {
        let _not_a_request = ENTRY.try_with(|entry| change(&mut entry.lock().unwrap_or_else(PoisonError::into_inner)));
    }
}

/// Returns the result of `work`, and the audit entry that it has filled in.
pub(crate) async fn with_notes<F: Future>(work: F) -> (F::Output, AuditEntry) {
    let noted = async {
        let output = work.await;
        let mut notes = AuditEntry::default();
        Caller::note(|entry| std::mem::swap(entry, &mut notes));
        (output, notes)
    };
    ENTRY.scope(Mutex::default(), noted).await
}
