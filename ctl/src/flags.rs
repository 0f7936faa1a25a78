//! Parsers for flag values in Docker's syntax, one per file. Each value is validated while the arguments are parsed.
//! Invalid combinations of flags are reported by the command as a `FlagError`.

pub(crate) mod attachment;
pub(crate) mod capability;
pub(crate) mod csv;
pub(crate) mod duration;
pub(crate) mod enum_value;
pub(crate) mod external_ca;
pub(crate) mod host_entry;
pub(crate) mod listing_flags;
pub(crate) mod log_flags;
pub(crate) mod mount;
pub(crate) mod network_address;
pub(crate) mod pair;
pub(crate) mod pem;
pub(crate) mod placement;
pub(crate) mod port_mapping;
pub(crate) mod publish;
pub(crate) mod quantity;
pub(crate) mod shell_split;
pub(crate) mod subnets;
pub(crate) mod timestamp;
pub(crate) mod ulimit;

pub(crate) use listing_flags::ListFlags;
pub(crate) use log_flags::LogFlags;
