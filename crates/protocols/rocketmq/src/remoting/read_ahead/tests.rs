//! Pulls that are served from what was read ahead.

use proptest::prelude::*;

use super::*;

const NOW: Duration = Duration::ZERO;

fn origin(tag: &str) -> ReadKey {
    ReadKey::new(
        TopicId::default(),
        &Expression {
            kind: 1,
            expression: tag.to_owned(),
        },
    )
}

/// Messages with these offsets and sizes.
fn read(messages: &[(i64, usize)], next: i64) -> PullResult {
    let stored = |&(offset, size): &(i64, usize)| StoredRecord {
        partition: 0,
        offset,
        timestamp: 0,
        count: 1,
        record: vec![offset.to_le_bytes()[0]; size].into(),
    };
    PullResult {
        messages: messages.iter().map(stored).collect(),
        next,
        start: 0,
        end: next,
    }
}

#[test]
fn a_read_ahead_serves_only_the_next_pull_with_its_filter_and_only_for_a_while() {
    let mut read_ahead = ReadAhead::new(origin("a"), read(&[(0, 1), (5, 1)], 9), NOW);
    assert_eq!(read_ahead.take(PullLimit { count: 1, bytes: 9 }).next, 5);
    assert!(read_ahead.can_serve(origin("a"), 5, NOW));
    assert!(!read_ahead.can_serve(origin("a"), 0, NOW));
    assert!(!read_ahead.can_serve(origin("b"), 5, NOW));
    assert!(!read_ahead.can_serve(origin("a"), 5, NOW + READ_AHEAD_TIME));
}

#[test]
fn a_read_ahead_holds_room_while_it_has_messages() {
    let room = Arc::new(Semaphore::new(1_000));
    let kept = || ReadAhead::new(origin("a"), read(&[(0, 600)], 1), NOW).into_retained(&room);
    let mut read_ahead = kept().unwrap();
    assert!(kept().is_none());
    read_ahead.take(PullLimit { count: 1, bytes: 1 });
    let empty = read_ahead.into_retained(&room);
    assert_eq!((empty.is_some(), room.available_permits()), (true, 1_000));
}

proptest! {
    #[test]
    fn pulls_get_each_message_once_and_within_their_limits(
        sizes in prop::collection::vec(1..50_usize, 1..40), each in 1..9_usize, count in 1..9_usize, bytes in 1..200_usize,
    ) {
        let log: Vec<_> = (0..).step_by(2).zip(sizes).collect();
        let mut reads = log.chunks(each).map(|it| read(it, it.last().unwrap().0 + 1));
        let limit = PullLimit { count, bytes };
        let room = Arc::new(Semaphore::new(1 << 20));
        let mut read_ahead = ReadAhead::new(origin("a"), PullResult::default(), NOW);
        let mut got = Vec::new();
        while got.len() < log.len() {
            while !read_ahead.fills(limit) && let Some(more) = reads.next() {
                read_ahead.append(more, NOW);
            }
            let PullResult { messages, next, .. } = read_ahead.take(limit);
            let size: usize = messages.iter().map(|it| it.record.len()).sum();
            prop_assert!((1..=count).contains(&messages.len()) && (size <= bytes || messages.len() == 1));
            got.extend(messages.into_iter().map(|it| (it.offset, it.record)));
            read_ahead = read_ahead.into_retained(&room).unwrap();
            prop_assert!(read_ahead.can_serve(origin("a"), next, NOW));
        }
        let expected: Vec<_> = read(&log, 0).messages.into_iter().map(|it| (it.offset, it.record)).collect();
        prop_assert_eq!(got, expected);
    }
}
