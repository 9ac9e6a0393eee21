//! Runs the timers against a model through random histories, and checks the stored form.

use std::collections::BTreeSet;

use proptest::prelude::*;
use records::{Batch, BatchBuilder, Codec, Offset, Timestamp};

use super::limits::{DELAY_MS_MAX, SPANS_MAX};
use super::*;

enum Entry {
    Timer(FiringKey),
    Mark(TimerCheckpoint),
    Snapshot(Vec<u8>),
}

/// A log with its driver, and the keys that have to fire.
#[derive(Default)]
struct World {
    log: Vec<Entry>,
    start: i64,
    timers: DelayTimers,
    waiting: BTreeSet<FiringKey>,
}

impl World {
    fn end(&self) -> Offset {
        Offset(self.log.len().try_into().unwrap())
    }

    fn stored(&self) -> Vec<DelayTimer> {
        let timer = |(offset, entry): (i64, &Entry)| match *entry {
            Entry::Timer(key) if offset >= self.start => Some(DelayTimer {
                key,
                offset: Offset(offset),
                bytes: 1,
            }),
            _ => None,
        };
        (0..).zip(&self.log).filter_map(timer).collect()
    }

    fn reload(&mut self) {
        self.timers = DelayTimers::default();
        for entry in self.log.iter().skip(self.start.try_into().unwrap()) {
            match entry {
                Entry::Timer(_) => {}
                Entry::Mark(mark) => self.timers.apply_checkpoint(*mark),
                Entry::Snapshot(bytes) => {
                    self.timers = DelayTimers::from_snapshot(bytes, self.end()).unwrap();
                }
            }
        }
        self.timers
            .apply_checkpoint(TimerCheckpoint::all_below(Offset(self.start)));
    }

    /// Runs a round. The leader dies if it has more than `appends` timers to append.
    fn round(&mut self, purpose: TimerAction, budget: usize, appends: usize) {
        let stored = self.stored();
        stored
            .iter()
            .for_each(|timer| self.timers.add(*timer, timer.offset));
        self.timers.advance_scanned_end(self.end());
        assert!(self.timers.spans.len() <= SPANS_MAX);

        let mut round = TimerSelection::new(&mut self.timers, purpose, budget);
        while let Some(range) = round.next_range() {
            for timer in stored.iter().filter(|timer| range.contains(&timer.offset)) {
                round.offer(*timer, || ((), 10));
            }
        }

        let taken = round.finish();
        if let TimerAction::Fire(now) = purpose {
            assert_eq!(
                taken.is_empty(),
                self.waiting.first().is_none_or(|key| key.due_time > now)
            );
        }

        for SelectedTimer {
            timer,
            checkpoint: mark,
            ..
        } in taken.iter().take(appends)
        {
            self.log.push(Entry::Mark(*mark));
            match purpose {
                TimerAction::Fire(now) => {
                    assert!(timer.key.due_time <= now, "early");
                    assert_eq!(self.waiting.pop_first(), Some(timer.key));
                }
                TimerAction::Move(_) => self.log.push(Entry::Timer(timer.key)),
            }
        }

        if taken.len() > appends {
            self.reload();
        }
    }
}

proptest! {
    /// The clock jumps in both directions, leaders die, and retention takes all that it may.
    #[test]
    fn every_timer_fires_once_and_in_order(
        events in prop::collection::vec((0..12, 0..100_i64, 0..700_usize, 0..8_usize), 0..150),
    ) {
        let mut world = World::default();
        for (kind, number, budget, appends) in events {
            match kind {
                0 => world.round(TimerAction::Fire(Timestamp(number)), budget, appends),
                1 => world.round(TimerAction::Move(Offset(world.start + number)), budget, appends),
                2 => world.log.push(Entry::Snapshot(world.timers.snapshot())),
                3 => world.start = world.start.max(world.timers.first_waiting_offset().0),
                4 => world.reload(),
                _ => {
                    let key = FiringKey { due_time: Timestamp(number), original_offset: world.end() };
                    world.log.push(Entry::Timer(key));
                    world.waiting.insert(key);
                }
            }
        }
        world.round(TimerAction::Fire(Timestamp(100)), usize::MAX, usize::MAX);
        prop_assert!(world.waiting.is_empty());
        prop_assert_eq!(world.timers.next_due(), None);
    }
}

const NOW: Timestamp = Timestamp(1_000_000);

/// A batch whose second record has these headers.
fn produced(codec: Codec, headers: &[(&str, &str)]) -> Vec<u8> {
    let headers: Vec<_> = headers
        .iter()
        .map(|(name, it)| (*name, Some(it.as_bytes())))
        .collect();
    let mut batch = BatchBuilder::new(codec);
    batch.push(NOW, None, Some(b"before"), &[]);
    batch.push(NOW, Some(b"key"), None, &headers);
    batch.push(NOW, None, Some(b"after"), &[]);
    batch.build().unwrap().to_vec()
}

/// Offset, key, value and headers of the records that a consumer sees.
fn seen(stored: &[u8]) -> Vec<String> {
    let (bytes, _) = strip_hidden_records(&Batch::parse(stored).unwrap(), Offset::ZERO).unwrap();
    if bytes.is_empty() {
        return Vec::new();
    }

    let batch = Batch::parse(&bytes).unwrap();
    assert!(batch.check_crc().is_ok() && !has_hidden_records(&batch.header));
    let section = batch.uncompressed_records(1 << 20).unwrap();
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
    let show = |it: records::Record<'_>| {
        let mut words = vec![it.offset_delta.to_string(), text(it.key), text(it.value)];
        words.extend(
            it.headers
                .map(|(name, value)| text(Some(name)) + "=" + &text(value)),
        );
        words.join(" ")
    };
    batch
        .records(&section)
        .map(Result::unwrap)
        .map(show)
        .collect()
}

fn copy(stored: &[u8], purpose: TimerAction) -> Vec<u8> {
    copy_at(stored, purpose, NOW)
}

fn copy_at(stored: &[u8], purpose: TimerAction, now: Timestamp) -> Vec<u8> {
    let batch = Batch::parse(stored).unwrap();
    let mut taken = Vec::new();
    for_each_hidden_record(&batch, |hidden| {
        if let HiddenRecord::Waiting(timer, record) = hidden {
            let (content, _) =
                RecordContent::copy_delayed(&record, &batch.header, ("t", 0), timer.offset);
            taken.push(SelectedTimer {
                timer,
                content,
                checkpoint: TimerCheckpoint::all_below(Offset::ZERO),
            });
        }
    })
    .unwrap();
    build_next_batch(&mut taken.as_slice(), purpose, now)
        .unwrap()
        .unwrap()
}

#[test]
fn a_record_is_hidden_until_it_is_delivered_with_every_codec() {
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        let sent = produced(
            codec,
            &[(DELIVER_AT, "7"), (DELIVER_AFTER, "5"), ("own", "x")],
        );
        let stored = hide_delayed_records(&sent, NOW, 1 << 20, None)
            .unwrap()
            .unwrap();
        assert_eq!(seen(&stored), ["0 - before", "2 - after"]);
        let moved = copy(&stored, TimerAction::Move(Offset::MAX));
        assert!(seen(&moved).is_empty());
        let delivered = copy(&moved, TimerAction::Fire(NOW));
        let id = id_in(&delivered);
        let expected = format!("1 key - own=x walser-id={id} walser-deliver-at=1000005");
        assert_eq!(seen(&delivered), [expected]);
        assert_eq!(
            hide_delayed_records(&stored, NOW, 1 << 20, None),
            Err((0, DelayError::Reserved))
        );
    }
}

/// The id of the first record that a consumer sees.
fn id_in(delivered: &[u8]) -> String {
    let seen = seen(delivered);
    let id = seen[0]
        .split(' ')
        .find_map(|word| word.strip_prefix("walser-id="));
    id.expect("the delivered record has no stored id")
        .to_owned()
}

#[test]
fn a_delayed_record_keeps_its_id_whenever_and_wherever_it_is_delivered() {
    let sent = produced(Codec::None, &[(DELIVER_AFTER, "5")]);
    let stored = hide_delayed_records(&sent, NOW, 1 << 20, None)
        .unwrap()
        .unwrap();
    let later = NOW.plus_ms(60_000);
    let moved = copy_at(&stored, TimerAction::Move(Offset::MAX), later);

    let id = id_in(&copy(&stored, TimerAction::Fire(NOW)));
    assert_eq!(
        id_in(&copy_at(&stored, TimerAction::Fire(later), later)),
        id,
        "after a recovery"
    );
    assert_eq!(
        id_in(&copy_at(&moved, TimerAction::Fire(later), later)),
        id,
        "after a move"
    );
}

#[test]
fn a_delivered_record_that_is_scheduled_again_is_a_new_message() {
    let delivered_id = |headers: &[(&str, &str)]| {
        let stored = hide_delayed_records(&produced(Codec::None, headers), NOW, 1 << 20, None)
            .unwrap()
            .unwrap();
        id_in(&copy(&stored, TimerAction::Fire(NOW)))
    };
    let id = ("walser-id", "first");
    assert_ne!(
        delivered_id(&[id, (DELIVER_AT, "7"), (DELIVER_AFTER, "5")]),
        "first"
    );
    assert_eq!(delivered_id(&[id, (DELIVER_AFTER, "5")]), "first");
    assert_eq!(delivered_id(&[id, (DELIVER_AT, "2000000")]), "first");
}

#[test]
fn a_waiting_record_keeps_its_author_and_no_consumer_sees_it() {
    let content_of = |stored: &[u8]| {
        let mut found = None;
        let batch = Batch::parse(stored).unwrap();
        for_each_hidden_record(&batch, |hidden| {
            if let HiddenRecord::Waiting(timer, record) = hidden {
                let (content, _) =
                    RecordContent::copy_delayed(&record, &batch.header, ("t", 0), timer.offset);
                found = Some((timer, content));
            }
        })
        .unwrap();
        found.unwrap()
    };

    let sent = produced(
        Codec::Lz4,
        &[
            (DELIVER_AFTER, "5"),
            (records::stamps::AUTHOR_HEADER, "eve"),
        ],
    );
    let of_batch = hide_delayed_records(&sent, NOW, 1 << 20, Some(b"ada"))
        .unwrap()
        .unwrap();
    assert_eq!(content_of(&of_batch).1.author(), Some(&b"ada"[..]));

    let mut stored = hide_delayed_records(&sent, NOW, 1 << 20, None)
        .unwrap()
        .unwrap();
    for wait_ms in [1_000, 2_000] {
        let (timer, mut content) = content_of(&copy(&stored, TimerAction::Move(Offset::MAX)));
        assert_eq!(content.author(), Some(&b"eve"[..]));
        content.postpone(NOW);
        let taken = [SelectedTimer {
            timer,
            content,
            checkpoint: TimerCheckpoint::all_below(Offset::ZERO),
        }];
        stored = build_next_batch(&mut taken.as_slice(), TimerAction::Fire(NOW), NOW)
            .unwrap()
            .unwrap();
        assert!(seen(&stored).is_empty());
        assert_eq!(content_of(&stored).0.key.due_time, NOW.plus_ms(wait_ms));
    }
    let delivered = copy(&stored, TimerAction::Fire(NOW));
    let id = id_in(&delivered);
    assert_eq!(
        seen(&delivered),
        [format!("1 key - walser-id={id} walser-deliver-at=1002000")]
    );

    let due_already = produced(
        Codec::None,
        &[(records::stamps::AUTHOR_HEADER, "eve"), (DELIVER_AT, "7")],
    );
    let stored = hide_delayed_records(&due_already, NOW, 1 << 20, None)
        .unwrap()
        .unwrap();
    assert_eq!(seen(&stored)[1], "1 key - walser-deliver-at=7");
}

#[test]
fn headers_are_checked() {
    let check = |headers: &[(&str, &str)], expected: Result<bool, DelayError>| {
        let sent = produced(Codec::None, headers);
        let held = hide_delayed_records(&sent, NOW, 1 << 20, None);
        assert!(
            held.iter()
                .flatten()
                .all(|stored| stored.len() <= sent.len()),
            "the batch grew"
        );
        assert_eq!(
            held.map(|it| it.is_some()),
            expected.map_err(|it| (1, it)),
            "{headers:?}"
        );
    };

    check(&[], Ok(false));
    check(&[(DELIVER_AFTER, "0")], Ok(false));
    check(&[(DELIVER_AFTER, "1")], Ok(true));
    check(&[(DELIVER_AT, "1000000")], Ok(false));
    check(&[(DELIVER_AT, "1000001")], Ok(true));
    check(&[(DELIVER_AFTER, &DELAY_MS_MAX.to_string())], Ok(true));
    check(
        &[(DELIVER_AFTER, &i64::MAX.to_string())],
        Err(DelayError::TooFar(DELIVER_AFTER)),
    );
    for bad in ["", "-1", "1.5", "5s", "\0\0\0\0\0\0\0\x05"] {
        check(
            &[(DELIVER_AT, bad)],
            Err(DelayError::NotANumber(DELIVER_AT)),
        );
    }

    check(
        &[(DELIVER_AFTER, "1"), (DELIVER_AT, "2000000")],
        Err(DelayError::Ambiguous),
    );
    check(&[("walser-held", "x")], Err(DelayError::Reserved));
}

#[test]
fn damage_does_not_get_a_new_checksum() {
    let mut sent = produced(Codec::None, &[(DELIVER_AFTER, "5")]);
    let mut stored = hide_delayed_records(&sent, NOW, 1 << 20, None)
        .unwrap()
        .unwrap();
    for bytes in [&mut sent, &mut stored] {
        *bytes.iter_mut().nth_back(2).unwrap() ^= 1;
    }
    assert_eq!(hide_delayed_records(&sent, NOW, 1 << 20, None), Ok(None));
    assert!(strip_hidden_records(&Batch::parse(&stored).unwrap(), Offset::ZERO).is_err());
}

#[test]
fn half_records_and_recalls_survive_in_notes_and_snapshots() {
    let key = |due, origin| FiringKey {
        due_time: Timestamp(due),
        original_offset: Offset(origin),
    };
    let record = records::Record {
        value: Some(b"paid"),
        ..records::Record::default()
    };
    let mut timers = DelayTimers::default();
    timers.add(
        DelayTimer {
            key: key(70, 0),
            offset: Offset(0),
            bytes: 1,
        },
        Offset(0),
    );

    let notes = [
        (
            PendingMessageChange::Half(Timestamp(6)),
            Some(&record),
            vec![],
        ),
        (
            PendingMessageChange::Half(Timestamp(7)),
            Some(&record),
            vec![],
        ),
        (PendingMessageChange::Checked(key(37, 2)), None, vec![]),
        (PendingMessageChange::Recalled(key(70, 0)), None, vec![]),
        (
            PendingMessageChange::Ended(Offset(1), HalfOutcome::Committed),
            Some(&record),
            vec!["1 - paid walser-deliver-at=1000000"],
        ),
        (PendingMessageChange::Checked(key(9, 1)), None, vec![]),
    ];

    for (offset, (note, record, visible)) in (1..).zip(notes) {
        let stored = build_change_batch(note, record, NOW).unwrap();
        assert_eq!(seen(&stored), visible);
        for_each_hidden_record(&Batch::parse(&stored).unwrap(), |hidden| match hidden {
            HiddenRecord::Change(read, _) if read == note => {
                timers.pending.apply(read, Offset(offset));
            }
            other => panic!("{note:?} was read as {other:?}"),
        })
        .unwrap();
    }

    let mut timers = DelayTimers::from_snapshot(&timers.snapshot(), Offset(9)).unwrap();
    timers.forget_recalls();
    let pending = &timers.pending;
    assert_eq!(
        (pending.oldest_half_offset(), pending.next_check()),
        (Some(Offset(2)), Some(key(37, 2)))
    );
    assert_eq!(
        (
            pending.check_count(Offset(2)),
            pending.is_recalled(key(70, 0))
        ),
        (Some(1), true)
    );

    timers.apply_checkpoint(TimerCheckpoint::all_below(Offset(1)));
    timers.forget_recalls();
    assert!(!timers.pending.is_recalled(key(70, 0)));
}

#[test]
fn one_owner_leaves_half_records_and_recalls_for_others() {
    let half: fn(Offset) -> PendingMessageChange = |_| PendingMessageChange::Half(Timestamp(1));
    let recall: fn(Offset) -> PendingMessageChange = |origin| {
        PendingMessageChange::Recalled(FiringKey {
            due_time: Timestamp(1),
            original_offset: origin,
        })
    };
    for (note, max) in [(half, limits::HALVES_MAX), (recall, limits::RECALLS_MAX)] {
        let mut offsets = (0..).map(Offset);
        let mut fill = |pending: &mut PendingMessages, owner: &str| {
            let mut is_added = |at: &Offset| {
                let fits =
                    pending.is_within_user_limit(note(*at), owner, |_| Some("greedy".to_owned()));
                if fits {
                    pending.apply(note(*at), *at);
                    pending.charge_to_user(note(*at), *at, owner);
                }
                fits
            };
            offsets.by_ref().take_while(|it| is_added(it)).count()
        };
        let mut pending = PendingMessages::default();
        let taken = fill(&mut pending, "greedy");
        assert_eq!(taken, (max * 9).div_ceil(10));

        // A new leader has the same without owners.
        let mut next = PendingMessages::default();
        (0..)
            .map(Offset)
            .take(taken)
            .for_each(|at| next.apply(note(at), at));
        assert!(fill(&mut next, "greedy") <= 128);
        assert!(fill(&mut next, "other") > max / 12);

        (0..).map(Offset).take(taken).for_each(|at| {
            pending.apply(PendingMessageChange::Ended(at, HalfOutcome::Committed), at);
        });
        pending.forget_recalls(|_| true);
        assert_eq!(fill(&mut pending, "greedy"), taken);
    }
}
