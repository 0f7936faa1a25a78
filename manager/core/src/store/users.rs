//! Users and the allowances of stacks, by ID and by name.

use std::sync::Arc;

use shoal_proto::model::{StackPolicy, StackPolicyId, User, UserId, UserKey};

use super::Tables;
use super::cow_map::CowMap;

#[derive(Debug, Clone, Default)]
pub(super) struct Users {
    by_id: CowMap<UserId, Arc<User>>,
    by_name: CowMap<String, Arc<User>>,
    policies: CowMap<StackPolicyId, Arc<StackPolicy>>,
    by_stack: CowMap<String, Arc<StackPolicy>>,
}

impl Tables {
    #[must_use]
    pub fn user(&self, id: UserId) -> Option<&Arc<User>> {
        self.users.by_id.get(&id)
    }

    /// Returns the user to whom a certificate was issued, or `None` if the certificate has been revoked.
    #[must_use]
    pub fn user_with(&self, key: UserKey) -> Option<&Arc<User>> {
        self.user(key.id).filter(|user| user.serial == key.serial)
    }

    #[must_use]
    pub fn user_named(&self, name: &str) -> Option<&Arc<User>> {
        self.users.by_name.get(&name.to_owned())
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users.by_name.values()
    }

    #[must_use]
    pub fn stack_policy(&self, id: StackPolicyId) -> Option<&Arc<StackPolicy>> {
        self.users.policies.get(&id)
    }

    #[must_use]
    pub fn policy_of(&self, stack: &str) -> Option<&Arc<StackPolicy>> {
        self.users.by_stack.get(&stack.to_owned())
    }

    pub fn stack_policies(&self) -> impl Iterator<Item = &Arc<StackPolicy>> {
        self.users.by_stack.values()
    }

    pub(super) fn set_user(&mut self, id: UserId, user: Option<Arc<User>>) -> Option<Arc<User>> {
        set(&mut self.users.by_id, &mut self.users.by_name, id, user, |user| {
            &user.name
        })
    }

    pub(super) fn set_stack_policy(
        &mut self,
        id: StackPolicyId,
        policy: Option<Arc<StackPolicy>>,
    ) -> Option<Arc<StackPolicy>> {
        set(
            &mut self.users.policies,
            &mut self.users.by_stack,
            id,
            policy,
            |policy| &policy.stack,
        )
    }
}

/// Sets or removes an object and returns the previous value.
fn set<I: Ord + Clone, T>(
    by_id: &mut CowMap<I, Arc<T>>,
    by_name: &mut CowMap<String, Arc<T>>,
    id: I,
    object: Option<Arc<T>>,
    name: fn(&T) -> &String,
) -> Option<Arc<T>> {
    let before = by_id.remove(&id);
    // Keep the name if another object has taken it already, which can happen within one log entry.
    if let Some(before) = &before
        && by_name
            .get(name(before))
            .is_some_and(|named| Arc::ptr_eq(named, before))
    {
        by_name.remove(name(before));
    }
    if let Some(object) = object {
        by_name.insert(name(&object).clone(), object.clone());
        by_id.insert(id, object);
    }
    before
}
