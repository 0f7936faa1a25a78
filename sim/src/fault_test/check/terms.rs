//! Checks that each term has one leader, judging by the messages sent: only a leader sends appends, heartbeats and
//! snapshots.

use std::collections::BTreeMap;

use super::Violation;
use crate::raft_message::MessageHeader;

/// The leader of each term.
#[derive(Debug, Default)]
pub(crate) struct Terms {
    leaders: BTreeMap<u64, u64>,
}

impl Terms {
    /// Checks a message that a manager sends.
    pub(crate) fn sent(&mut self, raft_id: u64, message: &[u8]) -> Result<(), Violation> {
        let Some(header) = MessageHeader::read(message) else {
            return Err(Violation {
                invariant: "Raft messages are decodable",
                found: format!("{message:?}"),
            });
        };
        if !header.is_leader_only() {
            return Ok(());
        }
        let leader = *self.leaders.entry(header.term).or_insert(raft_id);
        if leader == raft_id {
            return Ok(());
        }
        let found = format!("term {}: {leader:x} and {raft_id:x}", header.term);
        Err(Violation {
            invariant: "one leader per term",
            found,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a message with this kind and term, which are fields 1 and 4.
    fn message(kind: u8, term: u8) -> Vec<u8> {
        vec![8, kind, 32, term]
    }

    #[test]
    fn detects_two_leaders_in_one_term() {
        let mut terms = Terms::default();
        assert_eq!(terms.sent(1, &message(8, 3)), Ok(()));
        assert_eq!(terms.sent(1, &message(3, 3)), Ok(()));
        assert_eq!(terms.sent(2, &message(4, 3)), Ok(()), "a follower's response");
        assert_eq!(terms.sent(2, &message(8, 4)), Ok(()));
        assert!(terms.sent(2, &message(3, 3)).is_err());
        assert!(terms.sent(2, &[8]).is_err(), "a truncated message");
    }
}
