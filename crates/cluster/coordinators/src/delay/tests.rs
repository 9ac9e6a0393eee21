//! Runs the timers against a model through random histories, and checks the stored form.

use std::collections::BTreeSet;

use proptest::prelude::*;
use records::{Batch, BatchBuilder, Codec, Offset, Timestamp};

use super::limits::{DELAY_MS_MAX, SPANS_MAX};
use super::*;

enum Entry {
    Timer(Key),
    Mark(Mark),
    Snapshot(Vec<u8>),
}

/// A log with its driver, and the keys that have to fire.
#[derive(Default)]
struct World {
    log: Vec<Entry>,
    start: i64,
    timers: Timers,
    waiting: BTreeSet<Key>,
}

impl World {
    fn end(&self) -> Offset {
        Offset(self.log.len().try_into().unwrap())
    }

    fn stored(&self) -> Vec<Timer> {
        let timer = |(offset, entry): (i64, &Entry)| match *entry {
            Entry::Timer(key) if offset >= self.start => {
                Some(Timer { key, offset: Offset(offset), bytes: 1 })
            }
            _ => None,
        };
        (0..).zip(&self.log).filter_map(timer).collect()
    }

    fn reload(&mut self) {
        self.timers = Timers::default();
        for entry in self.log.iter().skip(self.start.try_into().unwrap()) {
            match entry {
                Entry::Timer(_) => {}
                Entry::Mark(mark) => self.timers.mark(*mark),
                Entry::Snapshot(bytes) => self.timers = Timers::restore(bytes, self.end()).unwrap(),
            }
        }
        self.timers.mark(Mark::all_below(Offset(self.start)));
    }

    /// Runs a round. The leader dies if it has more than `appends` timers to append.
    fn round(&mut self, purpose: Purpose, budget: usize, appends: usize) {
        let stored = self.stored();
        stored.iter().for_each(|timer| self.timers.add(*timer, timer.offset));
        self.timers.scanned_to(self.end());
        assert!(self.timers.spans.len() <= SPANS_MAX);

        let mut round = Round::new(&mut self.timers, purpose, budget);
        while let Some(range) = round.next_range() {
            for timer in stored.iter().filter(|timer| range.contains(&timer.offset)) {
                round.offer(*timer, || ((), 10));
            }
        }

        let taken = round.finish();
        if let Purpose::Fire(now) = purpose {
            assert_eq!(taken.is_empty(), self.waiting.first().is_none_or(|key| key.due > now));
        }

        for SelectedTimer { timer, mark, .. } in taken.iter().take(appends) {
            self.log.push(Entry::Mark(*mark));
            match purpose {
                Purpose::Fire(now) => {
                    assert!(timer.key.due <= now, "early");
                    assert_eq!(self.waiting.pop_first(), Some(timer.key));
                }
                Purpose::Move(_) => self.log.push(Entry::Timer(timer.key)),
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
                0 => world.round(Purpose::Fire(Timestamp(number)), budget, appends),
                1 => world.round(Purpose::Move(Offset(world.start + number)), budget, appends),
                2 => world.log.push(Entry::Snapshot(world.timers.snapshot())),
                3 => world.start = world.start.max(world.timers.floor().0),
                4 => world.reload(),
                _ => {
                    let key = Key { due: Timestamp(number), origin: world.end() };
                    world.log.push(Entry::Timer(key));
                    world.waiting.insert(key);
                }
            }
        }
        world.round(Purpose::Fire(Timestamp(100)), usize::MAX, usize::MAX);
        prop_assert!(world.waiting.is_empty());
        prop_assert_eq!(world.timers.next_due(), None);
    }
}

const NOW: Timestamp = Timestamp(1_000_000);

/// A batch whose second record has these headers.
fn produced(codec: Codec, headers: &[(&str, &str)]) -> Vec<u8> {
    let headers: Vec<_> = headers.iter().map(|(name, it)| (*name, Some(it.as_bytes()))).collect();
    let mut batch = BatchBuilder::new(codec);
    batch.push(NOW, None, Some(b"before"), &[]);
    batch.push(NOW, Some(b"key"), None, &headers);
    batch.push(NOW, None, Some(b"after"), &[]);
    batch.build().unwrap().to_vec()
}

/// Offset, key, value and headers of the records that a consumer sees.
fn seen(stored: &[u8]) -> Vec<String> {
    let (bytes, _) = reveal(&Batch::parse(stored).unwrap(), Offset::ZERO).unwrap();
    if bytes.is_empty() {
        return Vec::new();
    }

    let batch = Batch::parse(&bytes).unwrap();
    assert!(batch.check_crc().is_ok() && !has_hidden(&batch.header));
    let section = batch.uncompressed_records(1 << 20).unwrap();
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
    let show = |it: records::Record<'_>| {
        let mut words = vec![it.offset_delta.to_string(), text(it.key), text(it.value)];
        words.extend(it.headers.map(|(name, value)| text(Some(name)) + "=" + &text(value)));
        words.join(" ")
    };
    batch.records(&section).map(Result::unwrap).map(show).collect()
}

fn copy(stored: &[u8], purpose: Purpose) -> Vec<u8> {
    copy_at(stored, purpose, NOW)
}

fn copy_at(stored: &[u8], purpose: Purpose, now: Timestamp) -> Vec<u8> {
    let batch = Batch::parse(stored).unwrap();
    let mut taken = Vec::new();
    each_hidden(&batch, |hidden| {
        if let Hidden::Waiting(timer, record) = hidden {
            let (content, _) = Content::of(&record, &batch.header, ("t", 0), timer.offset);
            taken.push(SelectedTimer { timer, content, mark: Mark::all_below(Offset::ZERO) });
        }
    })
    .unwrap();
    next_batch(&mut taken.as_slice(), purpose, now).unwrap().unwrap()
}

#[test]
fn a_record_is_hidden_until_it_is_delivered_with_every_codec() {
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let sent = produced(codec, &[(DELIVER_AT, "7"), (DELIVER_AFTER, "5"), ("own", "x")]);
        let stored = hold(&sent, NOW, 1 << 20, None).unwrap().unwrap();
        assert_eq!(seen(&stored), ["0 - before", "2 - after"]);
        let moved = copy(&stored, Purpose::Move(Offset::MAX));
        assert!(seen(&moved).is_empty());
        let delivered = copy(&moved, Purpose::Fire(NOW));
        let id = id_in(&delivered);
        let expected = format!("1 key - own=x walser-id={id} walser-deliver-at=1000005");
        assert_eq!(seen(&delivered), [expected]);
        assert_eq!(hold(&stored, NOW, 1 << 20, None), Err((0, HoldRefusal::Reserved)));
    }
}

/// The id of the first record that a consumer sees.
fn id_in(delivered: &[u8]) -> String {
    let seen = seen(delivered);
    let id = seen[0].split(' ').find_map(|word| word.strip_prefix("walser-id="));
    id.expect("the delivered record has no stored id").to_owned()
}

#[test]
fn a_delayed_record_keeps_its_id_whenever_and_wherever_it_is_delivered() {
    let sent = produced(Codec::None, &[(DELIVER_AFTER, "5")]);
    let stored = hold(&sent, NOW, 1 << 20, None).unwrap().unwrap();
    let later = NOW.plus_ms(60_000);
    let moved = copy_at(&stored, Purpose::Move(Offset::MAX), later);

    let id = id_in(&copy(&stored, Purpose::Fire(NOW)));
    assert_eq!(id_in(&copy_at(&stored, Purpose::Fire(later), later)), id, "after a recovery");
    assert_eq!(id_in(&copy_at(&moved, Purpose::Fire(later), later)), id, "after a move");
}

#[test]
fn a_delivered_record_that_is_scheduled_again_is_a_new_message() {
    let delivered_id = |headers: &[(&str, &str)]| {
        let stored = hold(&produced(Codec::None, headers), NOW, 1 << 20, None).unwrap().unwrap();
        id_in(&copy(&stored, Purpose::Fire(NOW)))
    };
    let id = ("walser-id", "first");
    assert_ne!(delivered_id(&[id, (DELIVER_AT, "7"), (DELIVER_AFTER, "5")]), "first");
    assert_eq!(delivered_id(&[id, (DELIVER_AFTER, "5")]), "first");
    assert_eq!(delivered_id(&[id, (DELIVER_AT, "2000000")]), "first");
}

#[test]
fn a_waiting_record_keeps_its_author_and_no_consumer_sees_it() {
    let content_of = |stored: &[u8]| {
        let mut found = None;
        let batch = Batch::parse(stored).unwrap();
        each_hidden(&batch, |hidden| {
            if let Hidden::Waiting(timer, record) = hidden {
                let (content, _) = Content::of(&record, &batch.header, ("t", 0), timer.offset);
                found = Some((timer, content));
            }
        })
        .unwrap();
        found.unwrap()
    };

    let sent = produced(Codec::Lz4, &[(DELIVER_AFTER, "5"), (records::stamps::AUTHOR, "eve")]);
    let of_batch = hold(&sent, NOW, 1 << 20, Some(b"ada")).unwrap().unwrap();
    assert_eq!(content_of(&of_batch).1.author(), Some(&b"ada"[..]));

    let mut stored = hold(&sent, NOW, 1 << 20, None).unwrap().unwrap();
    for wait_ms in [1_000, 2_000] {
        let (timer, mut content) = content_of(&copy(&stored, Purpose::Move(Offset::MAX)));
        assert_eq!(content.author(), Some(&b"eve"[..]));
        content.postpone(NOW);
        let taken = [SelectedTimer { timer, content, mark: Mark::all_below(Offset::ZERO) }];
        stored = next_batch(&mut taken.as_slice(), Purpose::Fire(NOW), NOW).unwrap().unwrap();
        assert!(seen(&stored).is_empty());
        assert_eq!(content_of(&stored).0.key.due, NOW.plus_ms(wait_ms));
    }
    let delivered = copy(&stored, Purpose::Fire(NOW));
    let id = id_in(&delivered);
    assert_eq!(seen(&delivered), [format!("1 key - walser-id={id} walser-deliver-at=1002000")]);

    let due_already = produced(Codec::None, &[(records::stamps::AUTHOR, "eve"), (DELIVER_AT, "7")]);
    let stored = hold(&due_already, NOW, 1 << 20, None).unwrap().unwrap();
    assert_eq!(seen(&stored)[1], "1 key - walser-deliver-at=7");
}

#[test]
fn headers_are_checked() {
    let check = |headers: &[(&str, &str)], expected: Result<bool, HoldRefusal>| {
        let sent = produced(Codec::None, headers);
        let held = hold(&sent, NOW, 1 << 20, None);
        assert!(held.iter().flatten().all(|stored| stored.len() <= sent.len()), "the batch grew");
        assert_eq!(held.map(|it| it.is_some()), expected.map_err(|it| (1, it)), "{headers:?}");
    };

    check(&[], Ok(false));
    check(&[(DELIVER_AFTER, "0")], Ok(false));
    check(&[(DELIVER_AFTER, "1")], Ok(true));
    check(&[(DELIVER_AT, "1000000")], Ok(false));
    check(&[(DELIVER_AT, "1000001")], Ok(true));
    check(&[(DELIVER_AFTER, &DELAY_MS_MAX.to_string())], Ok(true));
    check(&[(DELIVER_AFTER, &i64::MAX.to_string())], Err(HoldRefusal::TooFar(DELIVER_AFTER)));
    for bad in ["", "-1", "1.5", "5s", "\0\0\0\0\0\0\0\x05"] {
        check(&[(DELIVER_AT, bad)], Err(HoldRefusal::NoNumber(DELIVER_AT)));
    }

    check(&[(DELIVER_AFTER, "1"), (DELIVER_AT, "2000000")], Err(HoldRefusal::Ambiguous));
    check(&[("walser-held", "x")], Err(HoldRefusal::Reserved));
}

#[test]
fn damage_does_not_get_a_new_checksum() {
    let mut sent = produced(Codec::None, &[(DELIVER_AFTER, "5")]);
    let mut stored = hold(&sent, NOW, 1 << 20, None).unwrap().unwrap();
    for bytes in [&mut sent, &mut stored] {
        *bytes.iter_mut().nth_back(2).unwrap() ^= 1;
    }
    assert_eq!(hold(&sent, NOW, 1 << 20, None), Ok(None));
    assert!(reveal(&Batch::parse(&stored).unwrap(), Offset::ZERO).is_err());
}

#[test]
fn half_records_and_recalls_survive_in_notes_and_snapshots() {
    let key = |due, origin| Key { due: Timestamp(due), origin: Offset(origin) };
    let record = records::Record { value: Some(b"paid"), ..records::Record::default() };
    let mut timers = Timers::default();
    timers.add(Timer { key: key(70, 0), offset: Offset(0), bytes: 1 }, Offset(0));

    let notes = [
        (Note::Half(Timestamp(6)), Some(&record), vec![]),
        (Note::Half(Timestamp(7)), Some(&record), vec![]),
        (Note::Checked(key(37, 2)), None, vec![]),
        (Note::Recalled(key(70, 0)), None, vec![]),
        (
            Note::Ended(Offset(1), End::Committed),
            Some(&record),
            vec!["1 - paid walser-deliver-at=1000000"],
        ),
        (Note::Checked(key(9, 1)), None, vec![]),
    ];

    for (offset, (note, record, visible)) in (1..).zip(notes) {
        let stored = note_batch(note, record, NOW).unwrap();
        assert_eq!(seen(&stored), visible);
        each_hidden(&Batch::parse(&stored).unwrap(), |hidden| match hidden {
            Hidden::Note(read, _) if read == note => timers.pending.apply(read, Offset(offset)),
            other => panic!("{note:?} was read as {other:?}"),
        })
        .unwrap();
    }

    let mut timers = Timers::restore(&timers.snapshot(), Offset(9)).unwrap();
    timers.forget_recalls();
    let pending = &timers.pending;
    assert_eq!((pending.floor(), pending.next_check()), (Some(Offset(2)), Some(key(37, 2))));
    assert_eq!((pending.checks_of(Offset(2)), pending.is_recalled(key(70, 0))), (Some(1), true));

    timers.mark(Mark::all_below(Offset(1)));
    timers.forget_recalls();
    assert!(!timers.pending.is_recalled(key(70, 0)));
}

#[test]
fn one_owner_leaves_half_records_and_recalls_for_others() {
    let half: fn(Offset) -> Note = |_| Note::Half(Timestamp(1));
    let recall: fn(Offset) -> Note = |origin| Note::Recalled(Key { due: Timestamp(1), origin });
    for (note, max) in [(half, limits::HALVES_MAX), (recall, limits::RECALLS_MAX)] {
        let mut offsets = (0..).map(Offset);
        let mut fill = |pending: &mut Pending, owner: &str| {
            let mut is_added = |at: &Offset| {
                let fits = pending.has_share_for(note(*at), owner, |_| Some("greedy".to_owned()));
                if fits {
                    pending.apply(note(*at), *at);
                    pending.charge(note(*at), *at, owner);
                }
                fits
            };
            offsets.by_ref().take_while(|it| is_added(it)).count()
        };
        let mut pending = Pending::default();
        let taken = fill(&mut pending, "greedy");
        assert_eq!(taken, (max * 9).div_ceil(10));

        // A new leader has the same without owners.
        let mut next = Pending::default();
        (0..).map(Offset).take(taken).for_each(|at| next.apply(note(at), at));
        assert!(fill(&mut next, "greedy") <= 128);
        assert!(fill(&mut next, "other") > max / 12);

        (0..)
            .map(Offset)
            .take(taken)
            .for_each(|at| pending.apply(Note::Ended(at, End::Committed), at));
        pending.forget_recalls(|_| true);
        assert_eq!(fill(&mut pending, "greedy"), taken);
    }
}
