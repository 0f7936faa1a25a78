//! The private nftables tables, as data: what they should hold and which changes lead there.
//!
//! `statement` is the small language of rules (printed as `nft` prints them), `host` the table of the host (`local` its rules for the host's own bridges), `apart` that of bridges, `detours` that of the spare port, `container`
//! the tables by which a container's answers find their way, `denials` what filters of others say of ports, `homing` the way of answers for ::1, `names` the table of virtual addresses in its namespace. Leaves the kernel's encoding to `netlink`. Invariant: a difference applied to
//! the tables of the old wish gives the tables of the new one.

mod apart;
mod batch;
mod container;
mod denials;
mod detours;
mod forwarding;
mod homing;
mod host;
mod local;
mod names;
mod statement;

#[cfg(test)]
mod tests;

pub(super) use apart::{APART_GROUP, apart_rules};
use batch::ElementBatch;
pub(super) use container::container_rules;
pub(super) use denials::{Asks, FoundRule, FoundTable, FoundVerdict, PortVerdict, verdicts};
pub(super) use detours::detour_rules;
pub(super) use forwarding::{BRIDGE_GROUP, FORWARD_CHAIN, forwarding_rules, forwarding_table_removal};
pub(super) use homing::{homing_rules, homing_table};
pub(super) use host::{
    Front, HOST_ADDRESS_PORTS, HOST_PORTS, HostRules, PortKey, REFUSED_PORTS, SERVICES, SourceRange, Target,
    TunnelGuard,
};
pub(super) use local::LocalRange;
pub(super) use names::{NAMES_TABLE, NameRules, REFUSED, ResolverPorts, VIPS};
pub(super) use statement::{
    Action, ChainHook, Change, Element, ElementValue, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction,
};
