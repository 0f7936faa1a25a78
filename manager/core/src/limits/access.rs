//! Limits of users and of the allowances of stacks.

/// The most users, and the most stacks with allowances.
pub(crate) const USERS_MAX: usize = 10_000;

/// The encoded size of one user or of one stack's allowances.
pub(crate) const ACCESS_OBJECT_BYTES: usize = 64 << 10;

pub(crate) const USER_NAME_LENGTH: usize = 64;

/// The longest service name that a deployer may choose. The names of one-off jobs are derived from it, and a longer
/// name would lose its stack's prefix in them.
pub(crate) const CONFINED_SERVICE_NAME_LENGTH: usize = 50;
