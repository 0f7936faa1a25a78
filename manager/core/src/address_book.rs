//! Tracks the addresses of the other managers. The Raft log is the source, unless a peer has since connected from a
//! different address.

use std::collections::{BTreeMap, BTreeSet};

use crate::Member;

/// The managers and their addresses.
#[derive(Debug)]
pub struct AddressBook {
    /// This manager, with its current address.
    pub own: Member,
    /// The members as recorded in the Raft log.
    members: Vec<Member>,
    /// Peers that have connected but are not in the log yet, or are logged with a different address.
    learned: BTreeMap<u64, LearnedAddress>,
}

#[derive(Debug)]
struct LearnedAddress {
    member: Member,
    /// The address in the log that the learned address overrides, or `None` if the log does not have the member. If the
    /// log later gets another address, that one wins, unless the member is still reachable at the learned address.
    overrides: Option<String>,
}

impl AddressBook {
    /// Creates an address book with no peers.
    #[must_use]
    pub fn new(own: Member) -> Self {
        Self {
            own,
            members: Vec::new(),
            learned: BTreeMap::new(),
        }
    }

    /// Replaces the logged members and drops learned addresses that the log supersedes.
    pub fn set_members(&mut self, members: &[Member], reachable: &BTreeSet<u64>) {
        self.members = members.to_vec();
        self.learned.retain(|id, learned| {
            let logged = address_of(members, *id);
            // A new leader commits entries left by the previous one, which may contain a stale address.
            if reachable.contains(id) && logged.is_some_and(|logged| logged != learned.member.address) {
                learned.overrides = logged.map(str::to_owned);
            }
            // Keep the learned address only while the log still has the address that it overrides.
            logged == learned.overrides.as_deref()
        });
    }

    /// Records a peer's address. The log also carries it, but only after a leader has learned it, and only to members
    /// that have caught up.
    pub fn learn(&mut self, sender: Member) {
        let known = self.members.iter().find(|member| member.raft_id == sender.raft_id);
        let belongs_to_other_node = known.is_some_and(|known| known.node != sender.node);
        if sender.raft_id == self.own.raft_id || belongs_to_other_node {
            return;
        }
        if known.is_some_and(|known| known.address == sender.address) {
            self.learned.remove(&sender.raft_id);
        } else {
            let overrides = known.map(|known| known.address.clone());
            self.learned.insert(
                sender.raft_id,
                LearnedAddress {
                    member: sender,
                    overrides,
                },
            );
        }
    }

    /// Returns the members, possibly including this one, whose address differs from the logged one. The leader corrects
    /// the log.
    pub fn moved(&self) -> impl Iterator<Item = &Member> {
        let own_logged_address = address_of(&self.members, self.own.raft_id);
        let has_moved = own_logged_address.is_some_and(|logged| logged != self.own.address);
        let moved_self = if has_moved { Some(&self.own) } else { None };
        let moved_peers = self.learned.values().filter(|learned| learned.overrides.is_some());
        moved_peers.map(|learned| &learned.member).chain(moved_self)
    }

    /// Returns the other members with their best known addresses, by Raft ID.
    #[must_use]
    pub fn others(&self) -> BTreeMap<u64, &Member> {
        let logged = self.members.iter().filter(|member| member.raft_id != self.own.raft_id);
        let learned = self.learned.values().map(|learned| &learned.member);
        logged.chain(learned).map(|member| (member.raft_id, member)).collect()
    }
}

fn address_of(members: &[Member], id: u64) -> Option<&str> {
    members
        .iter()
        .find(|member| member.raft_id == id)
        .map(|member| member.address.as_str())
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id as _, NodeId};

    use super::*;

    fn member(raft_id: u64, address: &str) -> Member {
        Member {
            raft_id,
            node: NodeId::from_random(raft_id.into()),
            address: address.to_owned(),
        }
    }

    #[test]
    fn logged_address_wins_unless_member_is_reachable_at_learned_one() {
        for (reachable, expected) in [(BTreeSet::from([2]), "third"), (BTreeSet::new(), "second")] {
            let mut book = AddressBook::new(member(1, "here"));
            book.set_members(&[member(2, "first")], &reachable);
            book.learn(member(2, "third"));
            book.set_members(&[member(2, "second")], &reachable);
            assert_eq!(book.others()[&2].address, expected);
            assert_eq!(book.moved().count(), reachable.len());
            book.set_members(&[member(2, "third")], &reachable);
            assert_eq!(book.moved().count(), 0);
        }
    }
}
