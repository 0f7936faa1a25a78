//! A stable sort that is compiled once. It sorts the indexes of the items, and then swaps each item into its place.

use std::cmp::Ordering;

/// Stable sorts with the results of the slice's own. Each comparison is an indirect call, so the scheduler, the store
/// and other code that spends its time sorting use the standard library's.
pub trait IndirectSort<T> {
    fn indirect_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn indirect_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.indirect_sort_by(|left, right| key(left).cmp(&key(right)));
    }

    fn indirect_sort(&mut self)
    where
        T: Ord,
    {
        self.indirect_sort_by(T::cmp);
    }
}

impl<T> IndirectSort<T> for [T] {
    fn indirect_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let order = sorted_indexes(self.len(), &mut |left, right| compare(&self[left], &self[right]));
            permute(order, &mut |left, right| self.swap(left, right));
        }
    }
}

fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes = Vec::from_iter(0..len);
    indexes.sort_by(|&left, &right| compare(left, right));
    indexes
}

/// Brings the item at index `order[n]` to index `n`, one cycle of the permutation at a time.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut place = start;
        while order[place] != start {
            let source = order[place];
            swap(place, source);
            order[place] = place;
            place = source;
        }
        order[place] = place;
    }
}
