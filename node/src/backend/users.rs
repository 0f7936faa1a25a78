//! API backend for users, their certificates and the allowances of stacks.
//!
//! A user connects with a client certificate to a TCP port that the managers open for users (`--user-port`). A stack's
//! allowances are the exceptions, such as host access, that an administrator has granted to it.
//!
//! A certificate carries a [`UserKey`], which is not a cryptographic key but the user's ID and a serial number. It is
//! valid only while the stored user has the same serial, so a renewal revokes all earlier certificates.

use std::time::Duration;

use shoal_api::types::{self, LoginRequest, UserCredentials};
use shoal_api::{ApiError, Caller, UserBackend, UserChange};
use shoal_boxed_async::boxed_async;
use shoal_manager::users::{self, Issuers, TokenError};
use shoal_manager::{ManagerHandle, Tables};
use shoal_proto::model::{AccessRequest, ControlRequest, Id, Issued, Meta, Timestamp, User, UserId, UserKey, UserPort};
use shoal_syntax::access::{Allowances, DENIED, Right};
use tokio::sync::watch;

use super::control::to_api_error;
use super::swarm_backup::SNAPSHOT_TIMEOUT;
use crate::convert;
use crate::limits::{OIDC_CERTIFICATE_LIFETIME, USER_CERTIFICATE_LIFETIME, USER_CERTIFICATE_LIFETIME_MAX};
use crate::swarm::SwarmHandle;

/// Manages users, and issues their certificates.
pub(super) struct Users {
    swarm: SwarmHandle,
    issuers: Issuers,
    /// Why this manager does not listen on the port for users.
    pub(super) port_failure: watch::Sender<Option<String>>,
}

/// Returns the settings of the port for users, or `None` if the swarm's labels have no valid ones.
pub(super) fn port_settings(tables: &Tables) -> Option<UserPort> {
    UserPort::from_labels(&tables.cluster()?.spec.labels).ok()?
}

/// Returns the addresses that an administrator has set, and then each manager's own.
pub(super) fn user_addresses(tables: &Tables) -> Vec<String> {
    let Some(UserPort { port, names }) = port_settings(tables) else {
        return Vec::new();
    };
    let mut addresses: Vec<String> = names.iter().map(|name| tcp_address(name, port)).collect();
    for node in tables.managers() {
        if let Some(manager) = &node.manager
            && let Some((host, _node_port)) = manager.address.rsplit_once(':')
        {
            addresses.push(tcp_address(host.trim_matches(['[', ']']), port));
        }
    }
    addresses
}

fn tcp_address(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("tcp://[{host}]:{port}")
    } else {
        format!("tcp://{host}:{port}")
    }
}

/// Returns the store with every write that was acknowledged before the call.
pub(super) async fn current_tables(manager: &ManagerHandle) -> Result<Tables, ApiError> {
    Ok(manager
        .snapshot(SNAPSHOT_TIMEOUT)
        .await
        .map_err(to_api_error)?
        .into_tables())
}

/// Returns the CA for users, which the first caller creates.
pub(super) async fn user_ca(manager: &ManagerHandle) -> Result<Issued, ApiError> {
    let stored = |tables: Tables| tables.cluster()?.user_ca.as_deref().cloned();
    if let Some(ca) = manager.tables().await.and_then(stored) {
        return Ok(ca);
    }
    let ca = users::create_ca(manager.cluster()).map_err(|error| ApiError::from_source(&*error))?;
    manager
        .call(ControlRequest::Access {
            request: Box::new(AccessRequest::CreateCa(ca)),
        })
        .await
        .map_err(to_api_error)?;
    stored(current_tables(manager).await?).ok_or_else(|| ApiError::system("the CA for users was not stored"))
}

impl Users {
    pub(super) fn new(swarm: SwarmHandle) -> Self {
        Self {
            swarm,
            issuers: Issuers::default(),
            port_failure: watch::Sender::new(None),
        }
    }

    async fn current_tables(&self) -> Result<Tables, ApiError> {
        current_tables(self.swarm.control()?.manager()).await
    }

    async fn execute(&self, request: AccessRequest) -> Result<(), ApiError> {
        let ends_connection = matches!(&request, AccessRequest::Renew { name, .. } if *name == Caller::current().name);
        self.swarm
            .control()?
            .execute(ControlRequest::Access {
                request: Box::new(request),
            })
            .await?;
        // Wait until this manager has applied the change, because the user's next connection may come here. A caller
        // who renews their own certificate cannot wait, because that change revokes their connection.
        if !ends_connection {
            let _applied_later = self.current_tables().await;
        }
        Ok(())
    }

    /// Issues a user's certificate, and also returns when it expires. It grants nothing until the store has `key`.
    async fn issue(
        &self,
        name: &str,
        key: UserKey,
        lifetime: Option<Duration>,
    ) -> Result<(UserCredentials, Timestamp), ApiError> {
        let lifetime = lifetime.unwrap_or(USER_CERTIFICATE_LIFETIME);
        if lifetime.is_zero() || lifetime > USER_CERTIFICATE_LIFETIME_MAX {
            return Err(ApiError::invalid_parameter(format!(
                "invalid lifetime {lifetime:?}: use between a second and ten years"
            )));
        }
        let tables = self.current_tables().await?;
        let UserPort { port, names } = port_settings(&tables).ok_or_else(|| {
            ApiError::conflict("the managers do not serve users yet: run shoal swarm update --user-port 2376")
        })?;
        let ca = user_ca(self.swarm.control()?.manager()).await?;
        if let Some(error) = &*self.port_failure.borrow() {
            return Err(ApiError::conflict(format!(
                "this manager cannot serve users on port {port}: {error}; choose another with shoal swarm update --user-port"
            )));
        }
        let issued = users::issue(&ca, name, key, lifetime).map_err(|error| ApiError::from_source(&*error))?;
        let host = names
            .into_iter()
            .next()
            .unwrap_or_else(|| self.swarm.view().address.clone());
        let credentials = UserCredentials {
            host: tcp_address(&host, port),
            managers: user_addresses(&tables),
            ca: ca.public,
            certificate: issued.public,
            key: issued.private.0,
        };
        Ok((credentials, issued.not_after))
    }
}

/// Returns the credentials to hand out. A user with OIDC gets no certificate or key here, and signs in for short-lived
/// ones instead.
fn withhold_certificate_if_oidc(credentials: UserCredentials, has_oidc: bool) -> UserCredentials {
    if has_oidc {
        UserCredentials {
            certificate: String::new(),
            key: String::new(),
            ..credentials
        }
    } else {
        credentials
    }
}

#[boxed_async]
impl UserBackend for Users {
    async fn list_users(&self) -> Result<Vec<types::User>, ApiError> {
        let caller = Caller::current();
        let describe = |user: &User| {
            // The caller sees only the roles in scopes where it may grant roles.
            let mut rights = user.rights.clone();
            rights
                .roles
                .retain(|scope, _| caller.rights.has(Right::Grant, Some(scope)));
            types::User {
                name: user.name.clone(),
                rights,
                oidc: if caller.is_admin() { user.oidc.clone() } else { None },
                expires: user.expires.map(convert::timestamp),
            }
        };
        Ok(self
            .current_tables()
            .await?
            .users()
            .map(|user| describe(user))
            .collect())
    }

    async fn create_user(&self, user: types::User, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError> {
        let types::User {
            name,
            rights,
            oidc,
            expires,
        } = user;
        let has_oidc = oidc.is_some();
        if expires.is_some() || (has_oidc && lifetime.is_some()) {
            return Err(ApiError::invalid_parameter(
                "only the parameter lifetime sets an expiry, and only for a user without OIDC",
            ));
        }
        let key = UserKey {
            id: UserId::from_random(rand::random()),
            serial: rand::random(),
        };
        let (credentials, expires) = self.issue(&name, key, lifetime).await?;
        self.execute(AccessRequest::CreateUser(User {
            id: key.id,
            meta: Meta::default(),
            name,
            rights,
            serial: key.serial,
            expires: (!has_oidc).then_some(expires),
            oidc,
        }))
        .await?;
        Ok(withhold_certificate_if_oidc(credentials, has_oidc))
    }

    async fn renew_user(&self, name: String, lifetime: Option<Duration>) -> Result<UserCredentials, ApiError> {
        let user = self
            .current_tables()
            .await?
            .user_named(&name)
            .cloned()
            .ok_or_else(|| ApiError::not_found(format!("user {name} not found")))?;
        let serial = rand::random();
        let (credentials, expires) = self.issue(&name, UserKey { id: user.id, serial }, lifetime).await?;
        self.execute(AccessRequest::Renew { name, serial, expires }).await?;
        Ok(withhold_certificate_if_oidc(credentials, user.oidc.is_some()))
    }

    async fn change_user(&self, name: String, change: UserChange) -> Result<(), ApiError> {
        let request = match change {
            UserChange::Remove => AccessRequest::RemoveUser { name },
            UserChange::Grant(rights) => AccessRequest::Grant { name, rights },
            UserChange::Revoke { scopes, build } => AccessRequest::Revoke { name, scopes, build },
        };
        self.execute(request).await
    }

    async fn sign_in(&self, LoginRequest { user: name, token }: LoginRequest) -> Result<UserCredentials, ApiError> {
        // An unknown user and a user without OIDC get the error of a wrong signature, so that the response does not
        // reveal which users exist.
        let refused = |error: TokenError| ApiError::unauthorized(format!("{DENIED}{error}"));
        let user = self
            .swarm
            .control()?
            .tables()
            .await?
            .user_named(&name)
            .cloned()
            .ok_or_else(|| refused(TokenError::Signature))?;
        Caller::note(|entry| entry.object.clone_from(&name));
        let trust = user.oidc.as_ref().ok_or_else(|| refused(TokenError::Signature))?;
        let subject = self.issuers.verify(trust, token.trim()).await.map_err(refused)?;
        if let Some([problem, fix]) = trust.warning(&name) {
            tracing::warn!(?subject, "{problem}: {fix}");
        }
        Caller::note(|entry| {
            entry.user.clone_from(&name);
            entry.detail = subject;
        });
        let key = UserKey {
            id: user.id,
            serial: user.serial,
        };
        let (credentials, _expires) = self.issue(&name, key, Some(OIDC_CERTIFICATE_LIFETIME)).await?;
        Ok(credentials)
    }

    async fn allowances(&self, stack: &str) -> Result<Allowances, ApiError> {
        let caller = Caller::current();
        // A caller without the right on this stack needs it on the whole swarm.
        if !caller.rights.has(Right::View, Some(stack)) {
            caller.require(Right::View, &format!("stack {stack:?}"))?;
        }
        Ok(self
            .current_tables()
            .await?
            .policy_of(stack)
            .map(|policy| policy.allowed.clone())
            .unwrap_or_default())
    }

    async fn change_allowances(&self, stack: String, allowances: Allowances, adds: bool) -> Result<(), ApiError> {
        let request = if adds {
            AccessRequest::Allow { stack, allowances }
        } else {
            AccessRequest::Disallow { stack, allowances }
        };
        self.execute(request).await
    }
}
