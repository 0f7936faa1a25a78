//! The embedded DNS server for containers. It resolves service and task names on their networks and forwards everything
//! else.
//!
//! Its inputs are the network memberships ([`ServiceSet`](shoal_proto::model::ServiceSet)) and the sockets to which
//! each container's port 53 is redirected. `zones` holds the records, `answer` turns a query into a response or a
//! decision to forward it, `upstream` forwards it as `resolv_conf` says, `sockets` owns the sockets, and `serve` is the
//! actor. The network module translates virtual IPs.
//!
//! Invariants: a container sees only the names of its own networks; a name is never reported as nonexistent just
//! because the records have not arrived yet; no query waits for another.

mod answer;
pub(crate) mod fuzz;
mod limits;
mod resolv_conf;
mod serve;
mod sockets;
mod upstream;
mod zones;

pub(crate) use serve::{Resolver, Scope};
pub use sockets::{DnsSockets, ResolverSockets};
pub(crate) use zones::{AskingTask, LinkAlias, LocalNames, NamedNetwork, Zones};
