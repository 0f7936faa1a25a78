//! Parsers for flag values in Docker's syntax, one per file. Each value is validated while the arguments are parsed.
//! Invalid combinations of flags are reported by the command as a `FlagError`.

pub(crate) mod attachment;
mod connection_flags;
pub(crate) mod external_ca;
mod health_flags;
pub(crate) mod listing_flags;
pub(crate) mod log_flags;
pub(crate) mod mount;
pub(crate) mod network_address;
pub(crate) mod pair;
pub(crate) mod pem;
pub(crate) mod placement;
pub(crate) mod port_mapping;
pub(crate) mod subnets;
pub(crate) mod timestamp;
mod wait_flags;

pub(crate) use connection_flags::ConnectionFlags;
pub(crate) use health_flags::HealthFlags;
pub(crate) use listing_flags::ListFlags;
pub(crate) use log_flags::LogFlags;
pub(crate) use shoal_values::{
    capability, csv, duration, enum_value, host_entry, publish, quantity, shell_split, ulimit,
};
pub(crate) use wait_flags::WaitFlags;
