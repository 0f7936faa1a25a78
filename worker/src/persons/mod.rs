//! What persons run on this host outside of services: containers of their own, and networks of this host for them.
//!
//! In: wishes from the API. Out: containers that `container` makes and the keeper runs, bridges and names by a network
//! thread of their own, whose tables and files are apart from the swarm's: leaving a swarm touches nothing here, and a
//! host that has no such containers has no such bridge. `networks` owns the bridges and who is on them, `guests` the
//! places on networks of the swarm, `keeper` and `connections` the containers, `ends` what follows their ends, `spec`, `network_spec` and `driver_options` what is wished, `files` what is on disk.
//!
//! On disk: `<data-root>/network/local-networks.json`, and `person.json` in each container's folder; both are written,
//! synced and renamed before anything is made of them.
//!
//! Invariants: a container has its addresses and ports while it is made and until it ended, and no longer; names and
//! ports of one that ended are free before whoever asked for its end is answered.

mod connections;
mod ends;
mod error;
mod files;
mod keeper;
mod limits;
mod spec;
mod unreadable;

pub use error::PersonsError;
pub use keeper::{Persons, Wait, WaitFor};
pub use spec::{PersonSpec, RestartWish};

pub(crate) use ends::PersonsKeeper;

#[cfg(test)]
mod formats;
