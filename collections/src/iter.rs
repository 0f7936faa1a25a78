//! The iterators that borrow a map's entries.

use std::iter::{Flatten, Map};
use std::{mem, slice};

/// An iterator over a map's entries that can change the values.
pub type IterMut<'a, K, V> = Map<Flatten<slice::IterMut<'a, Vec<(K, V)>>>, fn(&'a mut (K, V)) -> (&'a K, &'a mut V)>;

/// An iterator that can change a map's values.
pub type ValuesMut<'a, K, V> = Map<Flatten<slice::IterMut<'a, Vec<(K, V)>>>, fn(&'a mut (K, V)) -> &'a mut V>;

/// An iterator over consecutive entries of a map.
#[derive(Debug)]
pub struct Range<'a, K, V> {
    /// The rest of the first chunk.
    pub(crate) front: &'a [(K, V)],
    pub(crate) middle: &'a [Vec<(K, V)>],
    /// The start of the last chunk.
    pub(crate) back: &'a [(K, V)],
}

impl<'a, K, V> Range<'a, K, V> {
    pub(crate) fn over(chunks: &'a [Vec<(K, V)>]) -> Self {
        Self { front: &[], middle: chunks, back: &[] }
    }
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let [(key, value), rest @ ..] = self.front {
                self.front = rest;
                return Some((key, value));
            }
            match (self.middle, self.back) {
                ([chunk, rest @ ..], _) => {
                    self.front = chunk.as_slice();
                    self.middle = rest;
                }
                ([], []) => return None,
                ([], back) => {
                    self.front = back;
                    self.back = &[];
                }
            }
        }
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.is_empty() {
            self.back = match self.middle.split_off_last() {
                Some(chunk) => chunk,
                None => mem::take(&mut self.front),
            };
        }
        let (key, value) = self.back.split_off_last()?;
        Some((key, value))
    }
}

/// Defines an iterator over a whole map, which knows its length.
macro_rules! whole_map {
    ($(#[$doc:meta])* $name:ident, $item:ty, $entry:pat => $projection:expr) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name<'a, K, V> {
            pub(crate) range: Range<'a, K, V>,
            pub(crate) left: usize,
        }

        impl<K, V> Clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                Self { range: self.range.clone(), left: self.left }
            }
        }

        impl<'a, K, V> Iterator for $name<'a, K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                #[expect(clippy::question_mark, reason = "it would compile two more functions for each entry type")]
                let Some($entry) = self.range.next() else { return None };
                self.left -= 1;
                Some($projection)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.left, Some(self.left))
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<'a, K, V> DoubleEndedIterator for $name<'a, K, V> {
            fn next_back(&mut self) -> Option<$item> {
                let $entry = self.range.next_back()?;
                self.left -= 1;
                Some($projection)
            }
        }

        impl<K, V> ExactSizeIterator for $name<'_, K, V> {}
    };
}

whole_map! {
    /// An iterator over a map's entries.
    Iter, (&'a K, &'a V), entry => entry
}
whole_map! {
    /// An iterator over a map's keys, or a set's members.
    Keys, &'a K, (key, _) => key
}
whole_map! {
    /// An iterator over a map's values.
    Values, &'a V, (_, value) => value
}
