//! The limits of volume records.

/// The maximum volume records, which take about a kilobyte of memory each. At the limit, a task that needs another
/// record stays pending.
pub(crate) const VOLUME_RECORDS_MAX: usize = 1_000_000;

/// The batch weight of a volume record, which is about as large as a task.
pub(crate) const VOLUME_RECORD_WEIGHT: usize = 1;

/// The longest name that a node accepts for a local volume, in bytes.
pub(crate) const LOCAL_VOLUME_NAME_LENGTH: usize = 255;
