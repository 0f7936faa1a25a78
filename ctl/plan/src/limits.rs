//! The bounds of a plan, each with its reason.

/// The size of a project's file that travels as a config or a secret. A larger one becomes an image, because the managers
/// hold every version that a revision uses in memory.
pub(crate) const INLINE_FILE_BYTES_MAX: u64 = 128 << 10;
/// The total size of those files: a quarter of a release, which leaves room for base64, the specs and other secrets.
pub(crate) const INLINE_FILES_BYTES_MAX: u64 = 1 << 20;
/// The number of those files: half of the secrets and configs that a task can have.
pub(crate) const INLINE_FILES_MAX: usize = 128;
/// The length of a secret's or config's name that the managers accept.
pub(crate) const SECRET_OR_CONFIG_NAME_LENGTH_MAX: usize = 64;
/// The files that a message lists by name. It gives only the number of the others.
pub(crate) const FILES_NAMED_MAX: usize = 10;
/// The checkouts whose fetched files a copy's record remembers. A job that fetches into a new directory every night would
/// otherwise let it grow without end.
pub(crate) const FETCHING_CHECKOUTS_MAX: usize = 8;
/// The origins that a record keeps for each copied path, by which another stack recognizes the path. Each new checkout
/// adds one, so the list would otherwise grow without end.
/// A directory has two origins per checkout.
pub(crate) const ORIGINS_MAX: usize = 64;
/// The checkouts, and the versions of its Compose file, by which a project directory is recognized. Every pipeline adds
/// one, and a clone that has been forgotten is still recognized by its position in Git.
pub(crate) const MARKS_MAX: usize = 32;
/// The directories above a project in which another one is looked for. Compose files are rarely deeper in a checkout than that.
pub(crate) const OUTER_DIRECTORIES_MAX: usize = 3;
/// The comparisons that a record remembers after a restore. A checkout that it has forgotten is asked about its edits again.
pub(crate) const RECONCILED_MAX: usize = 256;
