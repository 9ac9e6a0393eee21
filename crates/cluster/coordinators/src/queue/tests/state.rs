//! The stored state: fencing, checkpoints, new partitions, and how ranges merge.

use proptest::prelude::*;
use records::delivery::StateOperation::{Delete, Open, Reset, Summarize, Write};
use records::delivery::{QueueId, QueueState, RecordDeliveryState, StateError};
use records::{Offset, Timestamp};

use super::{ID, Store};
use crate::queue::progress::ProgressRanges;

#[test]
fn a_new_leader_a_reset_and_a_deletion_fence_writers() {
    let mut store = Store::new();
    let old = store.open(1).unwrap();
    let new = store.open(2).unwrap();
    store.crash();
    assert_eq!(store.ask(Write, old), Err(StateError::FencedLeader));
    assert_eq!(store.open(1), Err(StateError::FencedLeader));

    store
        .ask(Write, new.clone().with_encoded_start_offset(9))
        .unwrap();
    store
        .ask(Reset, QueueState::empty(ID).with_encoded_start_offset(3))
        .unwrap();
    assert_eq!(store.ask(Write, new), Err(StateError::FencedState));

    let reset = store.open(2).unwrap();
    assert_eq!(reset.start, Some(Offset(3)));
    store.ask(Delete, QueueState::empty(ID)).unwrap();
    assert_eq!(
        store.ask(Write, reset.clone()),
        Err(StateError::FencedState)
    );

    store.ask(Reset, QueueState::empty(ID)).unwrap();
    assert_eq!(store.ask(Write, reset), Err(StateError::FencedState));
}

#[test]
fn a_partition_that_is_added_later_starts_at_its_beginning() {
    let mut store = Store {
        partitions: 2,
        ..Store::new()
    };
    store.open(0).unwrap();
    store.partitions = 3;
    let mut start = |partition| {
        store
            .ask(Open, QueueState::empty(QueueId { partition, ..ID }))
            .map(|it| it.start)
    };
    assert_eq!(
        [1, 2, 3].map(&mut start),
        [
            Ok(None),
            Ok(Some(Offset(0))),
            Err(StateError::UnknownPartition)
        ]
    );
}

#[test]
fn checkpoints_keep_the_log_short_and_idle_queues_until_their_topic_is_gone() {
    let mut store = Store {
        partitions: 2,
        ..Store::new()
    };
    let idle = QueueState::empty(QueueId { partition: 1, ..ID }).with_encoded_start_offset(77);
    store.ask(Reset, idle.clone()).unwrap();
    for start in 0..1_000 {
        store
            .ask(
                Write,
                QueueState::empty(ID).with_encoded_start_offset(start),
            )
            .unwrap();
        assert!(store.log.len() < 30);
    }

    store.crash();
    assert_eq!(
        store.ask(Summarize, idle.clone()).unwrap().start,
        idle.start
    );
    assert_eq!(store.shard.sweep(Timestamp(5), |_| true).records, []);

    store
        .log
        .extend(store.shard.sweep(Timestamp(5), |_| false).records);
    store.crash();
    assert_eq!(store.ask(Summarize, idle).unwrap().start, None);
}

#[test]
fn a_record_that_is_cut_short_changes_nothing() {
    let mut store = Store::new();
    store
        .ask(Reset, QueueState::empty(ID).with_encoded_start_offset(3))
        .unwrap();
    let first = store.log[0].clone();
    let value = first.value.unwrap();
    (0..value.len()).for_each(|len| store.shard.replay(&first.key, Some(&value[..len])));
    assert_eq!(store.open(0).unwrap().start, Some(Offset(3)));
}

proptest! {
    #[test]
    fn ranges_keep_the_highest_progress_of_each_record(
        steps in prop::collection::vec((0..30_i64, 0..10_i64, 0..4_usize, 0..8_i64), 0..20),
    ) {
        let held = RecordDeliveryState::Failed(1, Some(super::RULES.stored_hold(7, std::time::Duration::ZERO)));
        let kinds = [RecordDeliveryState::Failed(1, None), held, RecordDeliveryState::Dead(1), RecordDeliveryState::Done];
        let (mut ledger, mut model) = (ProgressRanges::default(), std::collections::BTreeMap::new());
        for (first, len, kind, start) in steps {
            ledger.add(Offset(first)..Offset(first + len), kinds[kind]);
            ledger.merge(Some(Offset(start)), &[]);
            for at in first..first + len {
                let known = model.entry(at).or_insert(kinds[kind]);
                *known = kinds[kind].max(*known);
            }
        }
        model.retain(|at, _| Some(Offset(*at)) >= ledger.start());
        let done = model.values().filter(|it| **it == RecordDeliveryState::Done).count();
        prop_assert_eq!(usize::try_from(ledger.done_count()), Ok(done));
        let ranges = ledger.ranges();
        prop_assert_eq!(ledger.len(), ranges.len() + ranges.iter().filter(|it| it.progress == held).count());
        let each = ranges.iter().flat_map(|it| (it.offsets.start.0..it.offsets.end.0).map(|at| (at, it.progress)));
        prop_assert_eq!(Vec::from_iter(each), Vec::from_iter(model));
        prop_assert!(ranges.is_sorted_by(|a, b| a.offsets.end < b.offsets.start || a.progress != b.progress));
    }
}

#[test]
fn more_ranges_than_a_record_holds_outlast_a_crash_within_a_checkpoint() {
    use records::delivery::StateRange;

    let mut store = Store::new();
    let name = crate::queue::anchored::queue_name(1, 0);
    let opened = store
        .ask_as(&name, Open, QueueState::empty(ID))
        .unwrap()
        .with_encoded_start_offset(0);
    let done = |it: i64| StateRange {
        offsets: Offset(it)..Offset(it + 1),
        progress: RecordDeliveryState::Done,
    };
    let ranges = Vec::from_iter((1..120_000).step_by(2).map(done));
    let mut earlier = Vec::new();
    while earlier.len() <= store.log.len() {
        earlier.clone_from(&store.log);
        store
            .ask_as(
                &name,
                Write,
                QueueState {
                    ranges: ranges.clone(),
                    ..opened.clone()
                },
            )
            .unwrap();
    }
    assert!(
        store
            .log
            .iter()
            .all(|it| it.value.as_ref().unwrap().len() < 1 << 20)
    );
    // The checkpoint is whole, or the log ends after its snapshot.
    for log in [
        store.log.clone(),
        [&earlier, &store.log[store.log.len() - 2..][..1]].concat(),
    ] {
        store.log = log;
        store.crash();
        assert!(
            store
                .ask_as(&name, Open, QueueState::empty(ID))
                .unwrap()
                .ranges
                == ranges
        );
    }
}

#[test]
fn a_sweep_leaves_only_the_queues_that_exist() {
    let mut store = Store {
        shard: super::ShareStateShard::new(8 << 20),
        ..Store::new()
    };
    store
        .ask(Reset, QueueState::empty(ID).with_encoded_start_offset(77))
        .unwrap();
    for topic in (1..1_000u128).map(u128::to_be_bytes) {
        store
            .ask(Reset, QueueState::empty(QueueId { topic, ..ID }))
            .unwrap();
    }

    for checkpoint in [Some(1), Some(1), None] {
        let effects = store.shard.sweep(Timestamp(5), |topic| topic == ID.topic);
        assert_eq!(effects.checkpoint, checkpoint);
        store.append(effects);
    }
    store.crash();
    assert_eq!(
        store.ask(Summarize, QueueState::empty(ID)).unwrap().start,
        Some(Offset(77))
    );
}
