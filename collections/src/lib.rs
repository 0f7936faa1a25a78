//! A sorted map, a sorted set and a stable sort that compile to little code.
//!
//! The compiler generates the standard library's B-tree again for each pair of key and value types, and its sort again
//! for each closure. Shoal has hundreds of both, and they were a fifth of the code that it compiled. The types here have
//! the same behaviour, method names and serialized form as `BTreeMap` and `BTreeSet`.

mod entry;
mod iter;
mod map;
mod serialize;
mod set;
mod sort;
mod traits;

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use iter::{Iter, IterMut, Keys, Range, Values, ValuesMut};
pub use map::SortedMap;
pub use set::SortedSet;
pub use sort::IndirectSort;
