//! Objects that all write: whatever clients saw must be what one copy of each would have shown them.
//!
//! Each write names the signature whose place it takes, so that the writes which took effect are a chain, from the last
//! signature back to the first. Every write that was answered must be in it, and every signature that was read. Each of
//! these must then have a moment between its question and its answer, in the order of the chain. Writes that were not answered
//! may be in it or not, and those that were refused may not. An object is looked at in each step that ends an operation on it.

use std::collections::BTreeMap;

use shoal_proto::model::{Timestamp, Version};

use super::Violation;
use super::claims::Claims;
use crate::trial::client::{Shared, signature_in};

/// What signers did so far.
#[derive(Debug, Default)]
pub(crate) struct Register {
    objects: BTreeMap<Shared, Vec<Operation>>,
}

/// What a client did to one object, by the world's clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operation {
    /// When it asked.
    pub(crate) begun: Timestamp,
    /// When it was answered. `None`: never, so that it may take effect at any time.
    pub(crate) ended: Option<Timestamp>,
    pub(crate) deed: Deed,
}

/// What a client was told of its operation.
#[derive(Debug)]
pub(crate) enum Ending {
    Done(Operation),
    /// A write that must never take effect.
    Refused(Operation),
}

/// A signature that is empty stands for none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Deed {
    Read { signature: String, version: Version },
    Write { signature: String, over: String },
}

impl Register {
    /// A write was asked for: from now on it may take effect.
    pub(crate) fn begun(&mut self, object: Shared, write: Operation) {
        self.objects.entry(object).or_default().push(write);
    }

    /// A client has heard what came of its question.
    pub(crate) fn ended(&mut self, object: Shared, ending: Ending, newest: &Claims) -> Result<(), Violation> {
        let operations = self.objects.entry(object).or_default();
        let (Ending::Done(operation) | Ending::Refused(operation)) = &ending;
        operations.retain(|begun| begun.ended.is_some() || begun.deed != operation.deed);
        if let Ending::Done(operation) = ending {
            operations.push(operation);
        }
        check(object, operations, newest)
    }

    /// Looks at all objects: what nobody waits for may have taken effect since.
    pub(crate) fn check(&self, newest: &Claims) -> Result<(), Violation> {
        self.objects.iter().try_for_each(|(object, operations)| check(*object, operations, newest))
    }
}

fn check(object: Shared, operations: &[Operation], newest: &Claims) -> Result<(), Violation> {
    let labels = match object {
        Shared::Service(name) => newest.service_named(name).map(|service| &service.spec.labels),
        Shared::Node(node) => newest.nodes.get(&node).map(|node| &node.spec.labels),
    };
    check_object(operations, &labels.map(signature_in).unwrap_or_default()).map_err(|text| Violation {
        invariant: "clients see one copy of each object",
        found: format!("{object:?}: {text}"),
    })
}

/// Whether there is an order of all operations that each of them fits into.
fn check_object(operations: &[Operation], last: &str) -> Result<(), String> {
    let chain = chain(operations, last)?;
    let places: BTreeMap<&str, usize> = (1..).zip(&chain).map(|(place, (signature, _))| (*signature, place)).collect();
    let mut reads: BTreeMap<usize, Vec<(&Operation, Version)>> = BTreeMap::new();
    for operation in operations {
        match &operation.deed {
            Deed::Read { signature, version } => {
                let place = if signature.is_empty() { Some(0) } else { places.get(signature.as_str()).copied() };
                let place = place.ok_or_else(|| format!("{operation:?} shows what never was"))?;
                reads.entry(place).or_default().push((operation, *version));
            }
            Deed::Write { signature, .. } if operation.ended.is_some() && !places.contains_key(signature.as_str()) => {
                return Err(format!("{operation:?} was answered, and is lost"));
            }
            Deed::Write { .. } => {}
        }
    }
    // The earliest moment that the order leaves, and the newest version that was seen in it.
    let (mut moment, mut newest) = (Timestamp::default(), Version::default());
    for place in 0..=chain.len() {
        if let Some(write) = place.checked_sub(1).map(|write| chain[write].1) {
            moment = fit(write, moment)?;
        }
        let (after, before) = (moment, newest);
        for (read, version) in reads.remove(&place).unwrap_or_default() {
            moment = moment.max(fit(read, after)?);
            newest = newest.max(version);
            if version <= before && place > 0 {
                return Err(format!("{read:?} has a version of before, {}", before.0));
            }
        }
    }
    Ok(())
}

/// The writes that took effect with their signatures, the first one first.
fn chain<'a>(operations: &'a [Operation], last: &'a str) -> Result<Vec<(&'a str, &'a Operation)>, String> {
    let writes = operations.iter().filter_map(|operation| match &operation.deed {
        Deed::Write { signature, over } => Some((signature.as_str(), (operation, over.as_str()))),
        Deed::Read { .. } => None,
    });
    let mut writes: BTreeMap<&str, (&Operation, &str)> = writes.collect();
    let (mut chain, mut signature) = (Vec::new(), last);
    while !signature.is_empty() {
        let found = writes.remove(signature);
        let (write, over) = found.ok_or_else(|| format!("{signature} stands there, and its write was refused"))?;
        chain.push((signature, write));
        signature = over;
    }
    chain.reverse();
    Ok(chain)
}

/// The earliest moment of an operation that can't be before `after`.
fn fit(operation: &Operation, after: Timestamp) -> Result<Timestamp, String> {
    let moment = after.max(operation.begun);
    if operation.ended.is_some_and(|ended| ended < moment) {
        return Err(format!("{operation:?} was over before {after:?}, when something earlier was asked for"));
    }
    Ok(moment)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(signature: &str, over: &str, begun: i64, ended: Option<i64>) -> Operation {
        let deed = Deed::Write { signature: signature.to_owned(), over: over.to_owned() };
        Operation { begun: Timestamp(begun), ended: ended.map(Timestamp), deed }
    }

    fn read(signature: &str, version: u64, begun: i64, ended: i64) -> Operation {
        let deed = Deed::Read { signature: signature.to_owned(), version: Version(version) };
        Operation { begun: Timestamp(begun), ended: Some(Timestamp(ended)), deed }
    }

    #[test]
    fn what_one_copy_could_have_shown_is_right() {
        let operations = [
            read("", 0, 1, 9),
            write("a", "", 2, Some(4)),
            // Before the answer to b, after that to a.
            read("a", 3, 5, 8),
            write("b", "a", 5, Some(7)),
            read("b", 4, 6, 8),
            // Nobody knows whether these took effect; the last signature says so.
            write("c", "b", 8, None),
            write("d", "b", 8, None),
            read("b", 4, 20, 21),
        ];
        assert_eq!(check_object(&operations, "c"), Ok(()));
        assert_eq!(check_object(&operations, "b"), Ok(()));
    }

    #[test]
    fn what_it_could_not_is_told() {
        let written = [write("a", "", 1, Some(2)), write("b", "a", 3, Some(4))];
        let wrong = |operation: Operation| {
            let operations: Vec<Operation> = written.iter().cloned().chain([operation]).collect();
            check_object(&operations, "b").unwrap_err()
        };
        assert!(wrong(read("a", 1, 5, 6)).contains("was over before"), "an old read");
        assert!(wrong(write("c", "a", 3, Some(6))).contains("is lost"), "two writes in one's place");
        assert!(wrong(read("x", 1, 5, 6)).contains("never was"), "a read of nothing");
        let refused = check_object(&written, "x").unwrap_err();
        assert!(refused.contains("was refused"), "a refused write took effect");
        let turned = [read("a", 9, 2, 3), read("b", 9, 4, 5)];
        let turned: Vec<Operation> = written.iter().cloned().chain(turned).collect();
        assert!(check_object(&turned, "b").unwrap_err().contains("a version of before"));
    }
}
