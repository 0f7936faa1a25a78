//! The limits of volume records.

/// The maximum volume records, which take about a kilobyte of memory each. At the limit, a task that needs another
/// record stays pending.
pub(crate) const VOLUME_RECORDS_MAX: usize = 1_000_000;

/// The batch weight of a volume record, which is about as large as a task.
pub(crate) const VOLUME_RECORD_WEIGHT: usize = 1;

/// The longest name that a node accepts for a local volume, in bytes.
pub(crate) const LOCAL_VOLUME_NAME_LENGTH: usize = 255;

/// The maximum records of home nodes. The record of a removed service counts too: it is kept to remember where the
/// service's host paths are, until the user has it forgotten.
pub(crate) const HOMES_MAX: usize = 100_000;

/// The host paths that a home remembers although its service no longer mounts them, for rollbacks.
pub(crate) const EARLIER_PATHS_MAX: usize = 64;
