//! `SharedMap` against `BTreeMap`, and what a change copies and a comparison looks at.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::node::WIDTH_MAX;
use super::*;

/// Checks the invariants of a node and of all below it.
fn check_node(node: &Node<u64, u64>) {
    match node {
        Node::Leaf(entries) => assert!((1..=WIDTH_MAX).contains(&entries.len())),
        Node::Branch(children) => {
            assert!((1..=WIDTH_MAX).contains(&children.len()));
            for (last_key, child) in children {
                assert_eq!(Some(last_key), child.last_key());
                check_node(child);
            }
        }
    }
}

fn check(map: &SharedMap<u64, u64>, model: &BTreeMap<u64, u64>) {
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model.iter()), "{map:?}\nis not\n{model:?}");
    if let Some(root) = &map.root {
        check_node(root);
    }
}

/// Returns a generator of pseudo-random numbers: a linear congruential one.
fn numbers(mut state: u64) -> impl FnMut() -> u64 {
    move || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        state >> 33
    }
}

#[test]
fn behaves_like_a_btree_map_and_leaves_its_clones_alone() {
    for seed in 0..6 {
        let mut random = numbers(seed);
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        // The map grows to three levels, and then loses nearly all entries.
        for step in 0..24_000 {
            let key = random() % 3_000;
            match random() % 4 {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                1 => {
                    map.get_mut(&key).into_iter().for_each(|value| *value += 1);
                    model.entry(key).and_modify(|value| *value += 1);
                }
                _ if step < 8_000 => assert_eq!(map.insert(key, step), model.insert(key, step)),
                _ => assert_eq!(map.remove(&key), model.remove(&key)),
            }

            assert_eq!(map.get(&key), model.get(&key));
            assert_eq!(map.last_up_to(&key), model.range(..=key).next_back());
            let rest = map.iter_from(&|other| *other < key);
            assert!(rest.take(3).eq(model.range(key..).take(3)));
            if step % 1_000 < 2 {
                copies.push((map.clone(), model.clone()));
            }
        }

        for [(old, old_model), (new, new_model)] in copies.array_windows() {
            check(new, new_model);
            let keys = BTreeSet::from_iter(old_model.keys().chain(new_model.keys()));
            let changed = keys
                .into_iter()
                .filter(|key| old_model.get(key) != new_model.get(key));
            assert!(new.changed_keys(old).eq(changed));
        }

        map.retain(|_, _| false);
        check(&map, &BTreeMap::new());
    }
}

#[test]
fn equality_ignores_the_shape_of_the_tree() {
    let mut up = SharedMap::default();
    let mut down = SharedMap::default();
    for key in 0..2_000_u64 {
        up.insert(key, key);
        down.insert(1_999 - key, 1_999 - key);
    }
    assert_eq!(up, down);

    down.insert(3, 4);
    assert_ne!(up, down);
}

#[test]
fn an_inner_map_goes_with_its_last_value() {
    let mut map = SharedMap::<u8, SharedMap<u8, char>>::default();
    map.insert_nested(&1, 1, 'a');
    map.insert_nested(&1, 2, 'b');
    assert_eq!(map.remove_nested(&1, &1), Some('a'));
    assert_eq!(map.remove_nested(&1, &1), None);
    assert_eq!(map.len(), 1);

    map.remove_nested(&1, &2);
    assert!(map.is_empty());
}

thread_local! {
    /// How often a [`Counted`] was cloned or compared.
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

#[derive(Debug, PartialEq, Eq)]
struct Counted(u64);

impl Clone for Counted {
    fn clone(&self) -> Counted {
        STEPS.set(STEPS.get() + 1);
        Counted(self.0)
    }
}

impl Ord for Counted {
    fn cmp(&self, other: &Counted) -> std::cmp::Ordering {
        STEPS.set(STEPS.get() + 1);
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for Counted {
    fn partial_cmp(&self, other: &Counted) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[test]
fn a_change_of_a_clone_and_the_search_for_it_touch_only_a_few_nodes() {
    let mut before = SharedMap::default();
    for key in 0..100_000 {
        before.insert(Counted(2 * key), ());
    }

    // An even key is removed, and an odd one is added.
    for key in [0, 1, 62, 63, 2_046, 65_534, 65_537, 199_998, 200_001].map(Counted) {
        STEPS.set(0);
        let mut after = before.clone();
        if after.remove(&key).is_none() {
            after.insert(key.clone(), ());
        }

        assert_eq!(Vec::from_iter(after.changed_keys(&before)), [&key]);
        let steps = STEPS.get();
        assert!(steps < 12 * WIDTH_MAX, "{steps} steps for {key:?}");
    }
}
