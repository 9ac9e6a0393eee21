//! The index of keys, and when the state of keyed queues goes away.

use proptest::prelude::*;
use records::Offset;
use records::delivery::StateOperation::{Delete, Open, Reset, Summarize, Write};
use records::delivery::{QueueId, QueueState, RecordDeliveryState, StateRange};

use super::{ID, Store};
use crate::queue::keyed::{KeyIndex, queue_name};

proptest! {
    #[test]
    fn an_index_of_any_size_misses_no_record_and_a_large_one_is_exact(
        keys in prop::collection::vec("[a-j]", 0..60),
        spans_max in 0..80_usize,
    ) {
        let records = || (0..).map(Offset).zip(&keys);
        let mut index = KeyIndex::default();
        for (at, key) in records() {
            index.extend([(at, key.as_bytes())].into_iter(), at.next());
            index.shrink_to(spans_max);
            prop_assert!(index.span_count() <= spans_max);
        }
        for ((from, _), key) in records().zip(keys.iter().rev()) {
            let truth = records().find(|it| it.0 >= from && it.1 == key).map(|it| it.0);
            let found = index.next_candidate_offset(key, from);
            prop_assert!(truth.is_none() || (Some(from)..=truth).contains(&found));
            prop_assert!(found == truth || spans_max < keys.len());
        }
    }
}

#[test]
fn the_state_of_a_key_ends_with_its_records_or_with_its_group() {
    let mut store = Store {
        partitions: 2,
        ..Store::new()
    };
    let queues = [
        ("g", "old", 0),
        ("g", "open", 0),
        ("g", "old", 1),
        ("g2", "old", 0),
    ]
    .map(|(group, key, partition)| {
        (
            queue_name(group, key),
            QueueState::empty(QueueId { partition, ..ID }),
        )
    });
    for (name, queue) in &queues {
        assert_eq!(
            store.ask_as(name, Open, queue.clone()).unwrap().start,
            Some(Offset::ZERO)
        );
        store
            .ask_as(name, Write, queue.clone().with_encoded_start_offset(5))
            .unwrap();
    }

    let ranges = vec![StateRange {
        offsets: Offset(6)..Offset(11),
        progress: RecordDeliveryState::Done,
    }];
    store
        .ask_as(
            &queues[1].0,
            Write,
            QueueState {
                ranges,
                ..QueueState::empty(ID)
            },
        )
        .unwrap();
    let kept = |store: &mut Store| {
        store.crash();
        queues
            .clone()
            .map(|(name, it)| store.ask_as(&name, Summarize, it).unwrap().start.is_some())
    };
    store
        .ask_as(
            &queue_name("g", ""),
            Reset,
            QueueState::empty(ID).with_encoded_start_offset(10),
        )
        .unwrap();
    assert_eq!(kept(&mut store), [false, true, true, true]);

    store.ask(Delete, QueueState::empty(ID)).unwrap();
    assert_eq!(kept(&mut store), [false, false, true, true]);
}
