//! Where the other managers are: what the log says, unless they were met elsewhere since.

use std::collections::{BTreeMap, BTreeSet};

use crate::Member;

/// The managers and their addresses.
#[derive(Debug)]
pub struct AddressBook {
    /// This manager, where it is now.
    pub own: Member,
    /// As the log has them.
    members: Vec<Member>,
    /// Who called that the log does not tell of yet, or not from there.
    learned: BTreeMap<u64, Learned>,
}

#[derive(Debug)]
struct Learned {
    member: Member,
    /// What the log said then: whatever it says next is newer, unless the member still answers here.
    instead_of: Option<String>,
}

impl AddressBook {
    /// That of a manager who knows nobody yet.
    #[must_use]
    pub fn new(own: Member) -> Self {
        Self { own, members: Vec::new(), learned: BTreeMap::new() }
    }

    /// The log has these now.
    pub fn set_members(&mut self, members: &[Member], reachable: &BTreeSet<u64>) {
        self.members = members.to_vec();
        self.learned.retain(|id, learned| {
            let logged = address_of(members, *id);
            // A new leader commits what the last one left, which may be an address of before.
            if reachable.contains(id) && logged.is_some_and(|logged| logged != learned.member.address) {
                learned.instead_of = logged.map(str::to_owned);
            }
            logged == learned.instead_of.as_deref()
        });
    }

    /// Takes note of where a peer is. The log tells it too, but not to a member that has not caught up, and not before
    /// there is a leader who knows it.
    pub fn learn(&mut self, sender: Member) {
        let known = self.members.iter().find(|member| member.raft_id == sender.raft_id);
        let is_another_s = known.is_some_and(|known| known.node != sender.node);
        if sender.raft_id == self.own.raft_id || is_another_s {
            return;
        }
        if known.is_some_and(|known| known.address == sender.address) {
            self.learned.remove(&sender.raft_id);
        } else {
            let instead_of = known.map(|known| known.address.clone());
            self.learned.insert(sender.raft_id, Learned { member: sender, instead_of });
        }
    }

    /// Members that are not where the log has them, perhaps this one: a leader puts it right.
    pub fn moved(&self) -> impl Iterator<Item = &Member> {
        let own = address_of(&self.members, self.own.raft_id).is_some_and(|logged| logged != self.own.address);
        let others = self.learned.values().filter(|learned| learned.instead_of.is_some());
        others.map(|learned| &learned.member).chain(own.then_some(&self.own))
    }

    /// Where each of the others is to be called, by its number.
    #[must_use]
    pub fn others(&self) -> BTreeMap<u64, &Member> {
        let logged = self.members.iter().filter(|member| member.raft_id != self.own.raft_id);
        let learned = self.learned.values().map(|learned| &learned.member);
        logged.chain(learned).map(|member| (member.raft_id, member)).collect()
    }
}

fn address_of(members: &[Member], id: u64) -> Option<&str> {
    members.iter().find(|member| member.raft_id == id).map(|member| member.address.as_str())
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id as _, NodeId};

    use super::*;

    fn member(raft_id: u64, address: &str) -> Member {
        Member { raft_id, node: NodeId::from_random(raft_id.into()), address: address.to_owned() }
    }

    #[test]
    fn the_log_is_believed_unless_the_member_answers_elsewhere() {
        for (reachable, called) in [(BTreeSet::from([2]), "third"), (BTreeSet::new(), "second")] {
            let mut book = AddressBook::new(member(1, "here"));
            book.set_members(&[member(2, "first")], &reachable);
            book.learn(member(2, "third"));
            book.set_members(&[member(2, "second")], &reachable);
            assert_eq!(book.others()[&2].address, called);
            assert_eq!(book.moved().count(), reachable.len());
            book.set_members(&[member(2, "third")], &reachable);
            assert_eq!(book.moved().count(), 0);
        }
    }
}
