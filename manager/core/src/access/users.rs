//! Changes users and the allowances of stacks.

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
    let find = |name: &str| {
        tables
            .user_named(name)
            .map(|user| User::clone(user))
            .ok_or_else(|| not_found("user", name))
    };
    match request {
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
            user.oidc.iter().try_for_each(check_oidc)?;
            put_user(
                pending,
                User {
                    meta: Meta {
                        created_at: pending.now(),
                        ..Meta::default()
                    },
                    ..user
                },
            )?;
        }
        AccessRequest::RemoveUser { name } => pending.remove(ObjectKey::User(find(&name)?.id)),
        AccessRequest::Renew { name, serial, expires } => {
            let user = find(&name)?;
            pending.put(User {
                serial,
                expires: user.expires.and(Some(expires)),
                ..user
            });
        }
        AccessRequest::Grant { name, rights } => {
            let mut user = find(&name)?;
            user.rights.roles.extend(rights.roles);
            user.rights.build |= rights.build;
            put_user(pending, user)?;
        }
        AccessRequest::Revoke { name, scopes, build } => {
            let mut user = find(&name)?;
            for scope in &scopes {
                let role = user.rights.roles.remove(scope);
                if role.is_none() {
                    return Err(invalid(format!(
                        "user {name} has no role for {scope:?}: see shoal user ls"
                    )));
                }
            }
            user.rights.build &= !build;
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

fn put_user(pending: &mut PendingState, user: User) -> Result<(), ControlError> {
    check_name("user", &user.name, "-_.@")?;
    user.rights
        .roles
        .keys()
        .filter(|scope| *scope != WHOLE_SWARM)
        .try_for_each(|stack| check_name("stack", stack, "-_"))?;
    // DNS ignores case, so such stacks would own the same names.
    let is_similar = |known: &&str| {
        user.rights
            .roles
            .keys()
            .any(|stack| stack != known && stack.eq_ignore_ascii_case(known))
    };
    if let Some(known) = pending
        .tables()
        .services()
        .filter_map(|service| service.spec.stack())
        .find(is_similar)
    {
        return Err(invalid(format!(
            "a role's stack differs from the stack {known} only in case: use that name, or another"
        )));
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

fn check_oidc(trust: &OidcTrust) -> Result<(), ControlError> {
    let OidcTrust {
        issuer,
        audience,
        claims,
        roots: _,
    } = trust;
    let own_claims = claims
        .keys()
        .filter(|name| !matches!(name.as_str(), "iss" | "aud"))
        .count();
    let names_workload = claims.contains_key("sub") || own_claims >= 2;
    let problem = if !issuer.starts_with("https://") || issuer.contains(['?', '#']) {
        format!("invalid OIDC issuer {issuer:?}: give its https:// URL, without a query or a fragment")
    } else if audience.is_empty() || claims.values().any(String::is_empty) {
        "the OIDC audience or a claim is empty: give it a value".to_owned()
    } else if !trust.names_owner() || !names_workload {
        "an issuer serves all of its customers: require the claim sub, or one for the repository, such as repository_id or project_id, and one for the branch"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(invalid(problem))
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
