//! The labels and driver options that several layers read. Nothing here knows the store.

pub(crate) mod backups;
pub(crate) mod network_options;

/// The label that marks a superseded version of a secret or config. Its value is the name that the newer version took
/// over.
pub(crate) const VERSION_OF: &str = "shoal.version-of";

/// The prefix of the swarm's labels that turn ACME on.
pub(crate) const ACME_PREFIX: &str = "shoal.acme.";
