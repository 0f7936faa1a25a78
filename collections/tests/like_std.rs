//! Applies seeded random operations to each collection and to the standard library's, and compares the results.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use shoal_collections::{IndirectSort, SortedMap, SortedSet};

/// Large enough for the shortest chunks, so that a few hundred entries need many splits.
type Value = [u64; 20];

fn bound(random: &mut StdRng, key: u32) -> Bound<u32> {
    [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][random.random_range(0..3)]
}

/// Takes the items from either end, as the bits of `ends` say.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, mut ends: u64) -> Vec<T> {
    let next = || {
        ends = ends.rotate_left(1);
        if ends & 1 == 0 { items.next() } else { items.next_back() }
    };
    std::iter::from_fn(next).collect()
}

fn change(map: &mut SortedMap<u32, Value>, model: &mut BTreeMap<u32, Value>, random: &mut StdRng) {
    let key = random.random_range(0..400);
    let value = [random.random(); 20];
    match random.random_range(0..400) {
        0 => {
            map.retain(|other, _| other % 3 == key % 3);
            model.retain(|other, _| other % 3 == key % 3);
        }
        1 => {
            let expected = Vec::from_iter(model.extract_if(.., |other, _| *other < key));
            assert_eq!(map.extract(|other, _| *other < key), expected);
        }
        2..10 => {
            let mut tail = map.split_off(&key);
            let mut expected = model.split_off(&key);
            assert!(tail.iter().eq(&expected) && map.iter().eq(&*model));
            assert_eq!(tail.pop_first(), expected.pop_first());
            map.append(&mut tail);
            model.append(&mut expected);
            assert!(tail.is_empty());
        }
        10..20 => assert_eq!(map.pop_first(), model.pop_first()),
        20..30 => assert_eq!(map.pop_last(), model.pop_last()),
        30..140 => assert_eq!(map.remove(&key), model.remove(&key)),
        140..200 => {
            let added = map.entry(key).and_modify(|value| value[0] = 1).or_insert(value);
            assert_eq!(added, model.entry(key).and_modify(|value| value[0] = 1).or_insert(value));
        }
        _ => assert_eq!(map.insert(key, value), model.insert(key, value)),
    }
}

#[test]
fn a_map_behaves_like_a_b_tree() {
    for seed in 0..8 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut map = SortedMap::new();
        let mut model = BTreeMap::new();
        for _ in 0..1500 {
            change(&mut map, &mut model, random);
            let start = random.random_range(0..400);
            let end = start + random.random_range(1..100);
            let range = (bound(random, start), bound(random, end));
            let ends = random.random();
            assert_eq!(map.len(), model.len());
            assert_eq!(map.get_key_value(&start), model.get_key_value(&start));
            assert_eq!(from_both_ends(map.range(range), ends), from_both_ends(model.range(range), ends));
        }
        assert_eq!(from_both_ends(map.keys(), seed), from_both_ends(model.keys(), seed));
        assert_eq!(map.values().skip(1).len(), model.values().skip(1).len());
        assert!(map.iter_mut().eq(&mut model));
        assert_eq!(format!("{map:?}"), format!("{model:?}"));
        // The same entries, in other chunks.
        assert_eq!(map, model.clone().into_iter().collect());
        let json = serde_json::to_string(&map).unwrap();
        assert_eq!(json, serde_json::to_string(&model).unwrap());
        assert_eq!(serde_json::from_str::<SortedMap<u32, Value>>(&json).unwrap(), map);
        assert!(map.into_iter().eq(model));
    }
}

#[test]
fn sets_combine_like_b_trees() {
    let random = &mut StdRng::seed_from_u64(0);
    for _ in 0..300 {
        let lists = [(); 2].map(|()| {
            let len = [0, 1, 3, 40, 400][random.random_range(0..5)];
            Vec::from_iter((0..len).map(|_| random.random_range(0..300_u32)))
        });
        let [left, right] = lists.clone().map(SortedSet::from_iter);
        let [left_model, right_model] = lists.map(BTreeSet::from_iter);
        assert!(left.difference(&right).eq(left_model.difference(&right_model)));
        assert!(left.intersection(&right).eq(left_model.intersection(&right_model)));
        assert!(left.union(&right).eq(left_model.union(&right_model)));
        assert!(left.symmetric_difference(&right).eq(left_model.symmetric_difference(&right_model)));
        assert_eq!(left.is_subset(&right), left_model.is_subset(&right_model));
        assert_eq!(left.cmp(&right), left_model.cmp(&right_model));
        assert_eq!(left == right, left_model == right_model);
        assert_eq!(serde_json::to_string(&left).unwrap(), serde_json::to_string(&left_model).unwrap());
    }
}

#[test]
fn the_last_of_equal_keys_wins() {
    assert_eq!(SortedMap::from([(1, 'a'), (2, 'b'), (2, 'c'), (1, 'd')]), SortedMap::from([(1, 'd'), (2, 'c')]));
    assert_eq!(serde_json::from_str::<SortedSet<u8>>("[2, 1, 2]").unwrap(), SortedSet::from([1, 2]));
}

#[test]
fn the_indirect_sort_is_stable() {
    let random = &mut StdRng::seed_from_u64(0);
    for len in 0..200 {
        let mut items = Vec::from_iter((0..len).map(|index| (random.random_range(0..20_u8), index)));
        let mut expected = items.clone();
        items.indirect_sort_by_key(|(key, _)| *key);
        expected.sort_by_key(|(key, _)| *key);
        assert_eq!(items, expected);
    }
}
