//! Checks that the shared objects are linearizable: clients must see what a single copy of each would have shown them.
//!
//! Each write stores a unique tag and names the tag that it replaces, so the writes that took effect form a chain from
//! the last tag back to the first. Every acknowledged write and every tag that was read must be in the chain. Each of
//! these operations must also have a point between its request and its response, in chain order. A write without a
//! response may or may not be in the chain, and a rejected one must not be. An object is checked whenever an operation
//! on it ends.

use std::collections::BTreeMap;

use shoal_proto::model::{Timestamp, Version};

use super::Violation;
use super::allocations::CommittedState;
use crate::fault_test::client::{SharedObject, tag_in};

/// The operations of the compare-and-swap clients so far.
#[derive(Debug, Default)]
pub(crate) struct OpHistory {
    objects: BTreeMap<SharedObject, Vec<Operation>>,
}

/// One client operation on one object, in simulated time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operation {
    /// When the request was sent.
    pub(crate) started: Timestamp,
    /// When the response arrived. `None` means never, so the operation may take effect at any time.
    pub(crate) ended: Option<Timestamp>,
    pub(crate) op: Op,
}

/// The result of an operation, as its client saw it.
#[derive(Debug)]
pub(crate) enum OpResult {
    Done(Operation),
    /// A write that must never take effect.
    Rejected(Operation),
}

/// A read or a write. An empty tag means that the object has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Op {
    Read { tag: String, version: Version },
    Write { tag: String, replaces: String },
}

impl OpHistory {
    /// Records that a write was sent. It may take effect from now on.
    pub(crate) fn on_start(&mut self, object: SharedObject, write: Operation) {
        self.objects.entry(object).or_default().push(write);
    }

    /// Records the result of an operation, and checks its object.
    pub(crate) fn on_end(
        &mut self,
        object: SharedObject,
        result: OpResult,
        newest: &CommittedState,
    ) -> Result<(), Violation> {
        let operations = self.objects.entry(object).or_default();
        let (OpResult::Done(operation) | OpResult::Rejected(operation)) = &result;
        // Remove the unfinished write that `on_start` recorded.
        operations.retain(|other| other.ended.is_some() || other.op != operation.op);
        if let OpResult::Done(operation) = result {
            operations.push(operation);
        }
        check(object, operations, newest)
    }

    /// Checks all objects, because an abandoned write may have taken effect since.
    pub(crate) fn check(&self, newest: &CommittedState) -> Result<(), Violation> {
        self.objects
            .iter()
            .try_for_each(|(object, operations)| check(*object, operations, newest))
    }
}

fn check(object: SharedObject, operations: &[Operation], newest: &CommittedState) -> Result<(), Violation> {
    let labels = match object {
        SharedObject::Service(name) => newest.service_named(name).map(|service| &service.spec.labels),
        SharedObject::Node(node) => newest.nodes.get(&node).map(|node| &node.spec.labels),
    };
    check_object(operations, &labels.map(tag_in).unwrap_or_default()).map_err(|text| Violation {
        invariant: "shared objects are linearizable",
        found: format!("{object:?}: {text}"),
    })
}

/// Checks that a linearization of the operations exists. `last` is the object's final tag.
fn check_object(operations: &[Operation], last: &str) -> Result<(), String> {
    let chain = chain(operations, last)?;
    // Position 0 is the object before any write, and position N is the object after the chain's Nth write.
    let positions: BTreeMap<&str, usize> = (1..).zip(&chain).map(|(position, (tag, _))| (*tag, position)).collect();
    let mut reads: BTreeMap<usize, Vec<(&Operation, Version)>> = BTreeMap::new();
    for operation in operations {
        match &operation.op {
            Op::Read { tag, version } => {
                let position = if tag.is_empty() {
                    Some(0)
                } else {
                    positions.get(tag.as_str()).copied()
                };
                let position = position.ok_or_else(|| format!("{operation:?} read a value that was never written"))?;
                reads.entry(position).or_default().push((operation, *version));
            }
            Op::Write { tag, .. } if operation.ended.is_some() && !positions.contains_key(tag.as_str()) => {
                return Err(format!("{operation:?} was acknowledged but is lost"));
            }
            Op::Write { .. } => {}
        }
    }
    // The earliest possible linearization point so far, and the newest version read so far.
    let mut point = Timestamp::default();
    let mut newest = Version::default();
    for position in 0..=chain.len() {
        if position > 0 {
            let (_, write) = chain[position - 1];
            point = fit(write, point)?;
        }
        let written_at = point;
        let newest_before_write = newest;
        for (read, version) in reads.remove(&position).unwrap_or_default() {
            point = point.max(fit(read, written_at)?);
            newest = newest.max(version);
            if version <= newest_before_write && position > 0 {
                return Err(format!(
                    "{read:?} has a stale version, not above {}",
                    newest_before_write.0
                ));
            }
        }
    }
    Ok(())
}

/// Returns the writes that took effect, with their tags, in order.
fn chain<'a>(operations: &'a [Operation], last: &'a str) -> Result<Vec<(&'a str, &'a Operation)>, String> {
    let writes = operations.iter().filter_map(|operation| match &operation.op {
        Op::Write { tag, replaces } => Some((tag.as_str(), (operation, replaces.as_str()))),
        Op::Read { .. } => None,
    });
    let mut writes: BTreeMap<&str, (&Operation, &str)> = writes.collect();
    let mut chain = Vec::new();
    let mut tag = last;
    while !tag.is_empty() {
        let found = writes.remove(tag);
        let (write, replaces) = found.ok_or_else(|| format!("{tag} is stored, but its write was rejected"))?;
        chain.push((tag, write));
        tag = replaces;
    }
    chain.reverse();
    Ok(chain)
}

/// Returns the earliest linearization point of an operation that is not before `after`.
fn fit(operation: &Operation, after: Timestamp) -> Result<Timestamp, String> {
    let point = after.max(operation.started);
    if operation.ended.is_some_and(|ended| ended < point) {
        return Err(format!(
            "{operation:?} ended before {after:?}, when an earlier operation in the order started"
        ));
    }
    Ok(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(tag: &str, replaces: &str, started: i64, ended: Option<i64>) -> Operation {
        let op = Op::Write {
            tag: tag.to_owned(),
            replaces: replaces.to_owned(),
        };
        Operation {
            started: Timestamp(started),
            ended: ended.map(Timestamp),
            op,
        }
    }

    fn read(tag: &str, version: u64, started: i64, ended: i64) -> Operation {
        let op = Op::Read {
            tag: tag.to_owned(),
            version: Version(version),
        };
        Operation {
            started: Timestamp(started),
            ended: Some(Timestamp(ended)),
            op,
        }
    }

    #[test]
    fn accepts_linearizable_histories() {
        let operations = [
            read("", 0, 1, 9),
            write("a", "", 2, Some(4)),
            // After the response to a, and before the response to b.
            read("a", 3, 5, 8),
            write("b", "a", 5, Some(7)),
            read("b", 4, 6, 8),
            // These have no response. The final tag shows whether they took effect.
            write("c", "b", 8, None),
            write("d", "b", 8, None),
            read("b", 4, 20, 21),
        ];
        assert_eq!(check_object(&operations, "c"), Ok(()));
        assert_eq!(check_object(&operations, "b"), Ok(()));
    }

    #[test]
    fn rejects_non_linearizable_histories() {
        let written = [write("a", "", 1, Some(2)), write("b", "a", 3, Some(4))];
        let wrong = |operation: Operation| {
            let operations: Vec<Operation> = written.iter().cloned().chain([operation]).collect();
            check_object(&operations, "b").unwrap_err()
        };
        assert!(wrong(read("a", 1, 5, 6)).contains("ended before"), "a stale read");
        assert!(
            wrong(write("c", "a", 3, Some(6))).contains("is lost"),
            "two writes replace the same value"
        );
        assert!(
            wrong(read("x", 1, 5, 6)).contains("never written"),
            "a read of a value that was never written"
        );
        let rejected = check_object(&written, "x").unwrap_err();
        assert!(rejected.contains("was rejected"), "a rejected write took effect");
        let history = [read("a", 9, 2, 3), read("b", 9, 4, 5)];
        let history: Vec<Operation> = written.iter().cloned().chain(history).collect();
        assert!(check_object(&history, "b").unwrap_err().contains("a stale version"));
    }
}
