//! What workers say, brought within bounds before it enters the log.
//!
//! A worker may be wrong, or lie. An honest one is never touched here: its words are shorter and its numbers smaller.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    GuestId, GuestWish, NodeDescription, NodeId, PathFaults, ResourceReservations, Task, TaskStatus,
};

use crate::limits::{
    ADDRESSES_A_PORT, GUEST_BYTES_A_NODE, GUEST_NAMES_MAX, GUESTS_A_NODE, NODE_MEMORY_MAX, NODE_NANO_CPUS_MAX,
    ROUTES_A_NODE, STATUS_TEXT_BYTES, TAKEN_PORTS_A_NODE,
};
use crate::store::Tables;

/// What a node has, so that sums of it hold. How long the whole may be is the door's affair.
pub(super) fn description(told: NodeDescription) -> NodeDescription {
    let resources = ResourceReservations {
        nano_cpus: told.resources.nano_cpus.clamp(0, NODE_NANO_CPUS_MAX),
        memory_bytes: told.resources.memory_bytes.clamp(0, NODE_MEMORY_MAX),
    };
    let mut routes = told.routes;
    routes.truncate(ROUTES_A_NODE);
    NodeDescription { resources, routes, ..told }
}

/// How a task stands, in texts that fit into an entry beside those of others.
pub(super) fn bound_status(told: &mut TaskStatus, task: &Task) {
    told.ports.ports.truncate(task.host_ports.len() * ADDRESSES_A_PORT);
    let names = told.ports.ports.iter_mut().map(|port| &mut port.name);
    let texts = [&mut told.message, &mut told.error].into_iter().chain(&mut told.container_id).chain(names);
    texts.for_each(|text| text.truncate(text.floor_char_boundary(STATUS_TEXT_BYTES)));
}

/// Only hosts that there are can be hard to reach, and no node says more than people read.
pub(super) fn faults(told: PathFaults, tables: &Tables) -> PathFaults {
    let known = |hosts: BTreeSet<NodeId>| hosts.into_iter().filter(|node| tables.node(*node).is_some()).collect();
    let PathFaults { silent, narrow, garbled, stalled, unsealed, detoured, sums_itself, filtered, taken } = told;
    let taken = taken.into_iter().filter(|port| port.len() <= STATUS_TEXT_BYTES).take(TAKEN_PORTS_A_NODE).collect();
    let [silent, narrow, garbled, stalled, unsealed, detoured] =
        [silent, narrow, garbled, stalled, unsealed, detoured].map(known);
    PathFaults { silent, narrow, garbled, stalled, unsealed, detoured, sums_itself, filtered, taken }
}

/// As many containers of persons as one node may have, and whose names its record has room for.
pub(super) fn guests(told: BTreeMap<GuestId, GuestWish>) -> impl Iterator<Item = (GuestId, GuestWish)> {
    let mut room = GUEST_BYTES_A_NODE;
    let named = told.into_iter().map(|(id, mut wish)| {
        wish.names.truncate(GUEST_NAMES_MAX);
        (id, wish)
    });
    let fits = move |(_, wish): &(GuestId, GuestWish)| {
        let bytes = wish.container.len() + wish.names.iter().map(String::len).sum::<usize>();
        let left = room.checked_sub(bytes);
        room = left.unwrap_or(room);
        left.is_some()
    };
    named.filter(fits).take(GUESTS_A_NODE)
}
