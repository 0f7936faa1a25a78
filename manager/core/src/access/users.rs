//! Applies the requests that change users and the allowances of stacks, after they have been authorized.
//!
//! An allowance is something outside a stack, such as a volume or a port, that an administrator lets the stack's
//! deployers use. A `StackPolicy` holds the allowances of one stack.

use shoal_proto::codec;
use shoal_proto::model::{AccessRequest, ControlError, ControlErrorKind, ControlReply, Meta, StackPolicy, User};
use shoal_syntax::access::{Allowances, OidcTrust, WHOLE_SWARM};

use crate::ObjectKey;
use crate::allowances::check_allowances;
use crate::limits::{ACCESS_OBJECT_BYTES, USERS_MAX};
use crate::names::{check_name, truncate_middle};
use crate::objects::{not_found, unused_id};
use crate::random::Random;
use crate::store::PendingState;

pub(crate) fn apply(
    pending: &mut PendingState,
    random: &mut Random,
    request: AccessRequest,
) -> Result<ControlReply, ControlError> {
    let tables = pending.tables();
    let find_user = |name: &str| {
        tables
            .user_named(name)
            .map(|user| User::clone(user))
            .ok_or_else(|| not_found("user", name))
    };
    match request {
        // An existing CA is kept, because the users' certificates depend on it.
        AccessRequest::CreateCa(ca) => pending.change_cluster(|cluster| {
            cluster.user_ca.get_or_insert(Box::new(ca));
        }),
        AccessRequest::CreateUser(user) => {
            if tables.user_named(&user.name).is_some_and(|other| other.id != user.id) {
                let text = format!(
                    "user {} already exists: use shoal user grant or shoal user renew",
                    user.name
                );
                return Err(ControlError::new(ControlErrorKind::Conflict, text));
            }
            if tables.users().count() >= USERS_MAX {
                return Err(invalid(format!(
                    "a swarm can have at most {USERS_MAX} users: remove one"
                )));
            }
            if let Some(trust) = &user.oidc {
                check_oidc(trust)?;
            }
            let meta = Meta {
                created_at: pending.now(),
                ..Meta::default()
            };
            put_user(pending, User { meta, ..user })?;
        }
        AccessRequest::RemoveUser { name } => pending.remove(ObjectKey::User(find_user(&name)?.id)),
        AccessRequest::Renew { name, serial, expires } => {
            let user = find_user(&name)?;
            pending.put(User {
                serial,
                // A user without an expiry time does not get one.
                expires: user.expires.and(Some(expires)),
                ..user
            });
        }
        AccessRequest::Grant { name, rights } => {
            let mut user = find_user(&name)?;
            user.rights.roles.extend(rights.roles);
            user.rights.build |= rights.build;
            put_user(pending, user)?;
        }
        AccessRequest::Revoke { name, scopes, build } => {
            let mut user = find_user(&name)?;
            for scope in &scopes {
                let role = user.rights.roles.remove(scope);
                if role.is_none() {
                    return Err(invalid(format!(
                        "user {name} has no role for {scope:?}: see shoal user ls"
                    )));
                }
            }
            if build {
                user.rights.build = false;
            }
            pending.put(user);
        }
        AccessRequest::Allow { stack, allowances } => {
            change_policy(pending, random, stack, allowances, PolicyChange::Allow)?
        }
        AccessRequest::Disallow { stack, allowances } => {
            change_policy(pending, random, stack, allowances, PolicyChange::Disallow)?
        }
    }
    Ok(ControlReply::Done)
}

fn invalid(text: String) -> ControlError {
    ControlError::new(ControlErrorKind::Invalid, truncate_middle(text))
}

/// Validates a user's name, the stacks of its roles and its size, and stores it.
fn put_user(pending: &mut PendingState, user: User) -> Result<(), ControlError> {
    check_name("user", &user.name, "-_.@")?;
    let roles = &user.rights.roles;
    for stack in roles.keys().filter(|scope| *scope != WHOLE_SWARM) {
        check_name("stack", stack, "-_")?;
    }
    // DNS ignores case, so two stacks whose names differ only in case would own the same DNS names.
    for known in pending.tables().services().filter_map(|service| service.spec.stack()) {
        let differs_only_in_case = roles
            .keys()
            .any(|stack| stack != known && stack.eq_ignore_ascii_case(known));
        if differs_only_in_case {
            return Err(invalid(format!(
                "a role's stack differs from the stack {known} only in case: use that name, or another"
            )));
        }
    }
    check_size(&user)?;
    pending.put(user);
    Ok(())
}

fn check_size(object: &impl serde::Serialize) -> Result<(), ControlError> {
    if codec::encode(object).is_ok_and(|bytes| bytes.len() <= ACCESS_OBJECT_BYTES) {
        return Ok(());
    }
    Err(invalid(format!(
        "a user or a stack's allowances can take at most {ACCESS_OBJECT_BYTES} bytes: remove some entries"
    )))
}

/// Validates the conditions on a user's OIDC tokens. An issuer signs tokens for all of its customers, so the required
/// claims must name both an owner and a specific workload.
fn check_oidc(trust: &OidcTrust) -> Result<(), ControlError> {
    let OidcTrust {
        issuer,
        audience,
        claims,
        roots: _,
    } = trust;
    let identifying_claims = claims
        .keys()
        .filter(|name| !matches!(name.as_str(), "iss" | "aud"))
        .count();
    // `sub` names a workload by itself. Otherwise it takes two claims, such as a repository and a branch.
    let names_workload = claims.contains_key("sub") || identifying_claims >= 2;
    if !issuer.starts_with("https://") || issuer.contains(['?', '#']) {
        let text = format!("invalid OIDC issuer {issuer:?}: give its https:// URL, without a query or a fragment");
        return Err(invalid(text));
    }
    if audience.is_empty() || claims.values().any(String::is_empty) {
        let text = "the OIDC audience or a claim is empty: give it a value";
        return Err(invalid(text.to_owned()));
    }
    if !trust.names_owner() || !names_workload {
        let text = "an issuer serves all of its customers: require the claim sub, or one for the repository, such as repository_id or project_id, and one for the branch";
        return Err(invalid(text.to_owned()));
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum PolicyChange {
    Allow,
    Disallow,
}

fn change_policy(
    pending: &mut PendingState,
    random: &mut Random,
    stack: String,
    allowances: Allowances,
    change: PolicyChange,
) -> Result<(), ControlError> {
    let tables = pending.tables();
    check_name("stack", &stack, "-_")?;
    let mut policy = match tables.policy_of(&stack) {
        Some(policy) => StackPolicy::clone(policy),
        None if tables.stack_policies().count() >= USERS_MAX => {
            return Err(invalid(format!(
                "at most {USERS_MAX} stacks can have allowances: remove some"
            )));
        }
        None => StackPolicy {
            id: unused_id(random, |id| tables.stack_policy(*id).is_none()),
            meta: Meta::default(),
            stack,
            allowed: Allowances::new(),
        },
    };
    for (kind, values) in allowances {
        let allowed = policy.allowed.entry(kind).or_default();
        for value in values {
            match change {
                PolicyChange::Allow => {
                    allowed.insert(value);
                }
                PolicyChange::Disallow => {
                    let was_allowed = allowed.remove(&value);
                    if !was_allowed {
                        return Err(invalid(format!(
                            "stack {0} has no allowance {kind}={value:?}: see shoal stack allow {0}",
                            policy.stack
                        )));
                    }
                }
            }
        }
    }
    policy.allowed.retain(|_, values| !values.is_empty());
    check_size(&policy)?;
    if change == PolicyChange::Allow {
        check_allowances(tables, &policy.allowed).map_err(invalid)?;
    }
    if policy.allowed.is_empty() {
        pending.remove(ObjectKey::StackPolicy(policy.id))
    } else {
        pending.put(policy)
    }
    Ok(())
}
