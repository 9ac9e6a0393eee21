//! Random schedules of consumers, lost and late writes, and crashes of the leader and the
//! coordinator.
//!
//! The checker keeps one entry for each record, from what consumers and the dead-letter topic saw.
//! Planted bugs show that it notices each kind of violation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use records::Offset;
use records::delivery::{QueueState, RecordDeliveryState, StateOperation};

use super::{ID, RULES, Store};
use crate::queue::{AcknowledgeType, ConsumerId, FetchBudget, QueueConfig, SharePartition};

const BATCH: i64 = 4;
const LOG_END: i64 = 120;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    LocksEndEarly,
    NoBackoff,
    FailedWritesAreForgotten,
    CountsAreNotRestored,
    WaitsAreNotRestored,
    DeadIsRestoredAsDone,
    DoneBeforeTheLetter,
    LetterBeforeTheWrite,
}

/// What is known about a record.
#[derive(Default)]
struct Seen {
    held: Option<(ConsumerId, Duration)>,
    not_before: Duration,
    count: i16,
    /// The failed deliveries and the final verdict that this leader knows of, and those that are
    /// confirmed.
    known: (i16, bool),
    confirmed: (i16, bool),
    confirmed_not_before: Duration,
    is_accepted: bool,
    may_die: bool,
    has_letter: bool,
}

impl Seen {
    fn fail(&mut self, now: Duration, rules: &QueueConfig) {
        let is_last = self.count >= rules.deliveries_max;
        (self.held, self.known) = (None, (self.count, is_last));
        self.not_before = now + rules.backoff * (1 << (self.count - 1));
        self.may_die |= is_last;
    }
}

struct World {
    random: u64,
    bug: Option<Bug>,
    rules: QueueConfig,
    now: Duration,
    store: Store,
    queue: SharePartition,
    /// The epochs of the leader.
    opened: QueueState,
    late: Vec<QueueState>,
    /// The records of the log. Every fifth batch is missing.
    seen: BTreeMap<i64, Seen>,
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, violation: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(violation) }
}

fn each(offsets: &Range<Offset>) -> Range<i64> {
    offsets.start.0..offsets.end.0
}

impl World {
    fn below(&mut self, limit: i64) -> i64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        i64::try_from(self.random >> 33).unwrap() % limit
    }

    /// The rules that the engine gets.
    fn given(&self) -> QueueConfig {
        match self.bug {
            Some(Bug::LocksEndEarly) => QueueConfig {
                lock_duration: self.rules.lock_duration / 3,
                ..self.rules
            },
            Some(Bug::NoBackoff) => QueueConfig {
                backoff: Duration::ZERO,
                ..self.rules
            },
            _ => self.rules,
        }
    }

    fn fetch(&mut self, who: &ConsumerId) -> Checked {
        let limit = 1 + self.below(6);
        let is_strict = self.below(2) == 0;
        let mut allowance = if is_strict {
            FetchBudget::strict(limit)
        } else {
            FetchBudget::whole_batches(limit)
        };
        let rules = self.given();
        let mut cursor = Offset::ZERO;
        let mut got = Vec::new();
        while let Some(from) = self
            .queue
            .next_acquirable_offset(cursor, &allowance, &rules)
            .filter(|it| it.0 < LOG_END)
        {
            cursor = Offset((from.0 / BATCH + 1) * BATCH);
            if self.seen.contains_key(&from.0) {
                self.queue.acquire(
                    who,
                    from..cursor,
                    &mut allowance,
                    &mut got,
                    (self.now, &rules),
                );
            } else {
                self.queue.skip(from..cursor);
            }
        }

        let total: i64 = got.iter().map(|it| it.offsets.end - it.offsets.start).sum();
        ensure(
            total < limit + if is_strict { 1 } else { BATCH },
            "too many records",
        )?;
        for (at, count) in got
            .iter()
            .flat_map(|it| each(&it.offsets).map(|at| (at, it.count)))
        {
            let seen = self.seen.get_mut(&at).ok_or("no such record")?;
            ensure(seen.held.is_none(), "held twice")?;
            ensure(!seen.known.1, "delivered after its end")?;
            ensure(!seen.has_letter, "delivered after its letter")?;
            ensure(self.now >= seen.not_before, "retried early")?;
            ensure(
                seen.known.0 < count && count <= seen.count + 1,
                "wrong count",
            )?;
            ensure(
                count < rules.deliveries_max || total == 1,
                "last delivery in company",
            )?;
            seen.held = Some((who.clone(), self.now + self.rules.lock_duration));
            seen.count = count;
        }

        let held: i64 = self
            .seen
            .values()
            .map(|seen| i64::from(seen.held.is_some()))
            .sum();
        ensure(held <= rules.acquired_max, "too many locks")
    }

    fn holds(&self, who: &ConsumerId, at: i64) -> bool {
        self.seen
            .get(&at)
            .and_then(|seen| seen.held.as_ref())
            .is_some_and(|held| held.0 == *who)
    }

    fn settle(
        &mut self,
        who: &ConsumerId,
        offsets: Range<i64>,
        verdict: AcknowledgeType,
    ) -> Checked {
        let settlement = (Offset(offsets.start)..Offset(offsets.end), verdict);
        let counts = self
            .queue
            .acknowledge(who, &[settlement], (self.now, &self.given()))
            .is_ok();
        ensure(
            counts == offsets.clone().all(|at| self.holds(who, at)),
            "wrong answer",
        )?;
        for (_, seen) in self.seen.range_mut(offsets).filter(|_| counts) {
            match verdict {
                AcknowledgeType::Renew => {
                    seen.held = Some((who.clone(), self.now + self.rules.lock_duration));
                }
                AcknowledgeType::Release => seen.fail(self.now, &self.rules),
                AcknowledgeType::Accept => {
                    seen.held = None;
                    seen.known.1 = true;
                    seen.is_accepted = true;
                }
                AcknowledgeType::Reject => {
                    seen.held = None;
                    seen.known.1 = true;
                    seen.may_die = true;
                }
            }
        }
        Ok(())
    }

    fn lose_locks(&mut self, which: impl Fn(&(ConsumerId, Duration)) -> bool) {
        let lost = self
            .seen
            .values_mut()
            .filter(|seen| seen.held.as_ref().is_some_and(&which));
        lost.for_each(|seen| seen.fail(self.now, &self.rules));
    }

    fn pass(&mut self, seconds: u64) {
        let now = self.now + Duration::from_secs(seconds);
        self.now = now;
        self.queue.tick(now, &self.given());
        self.lose_locks(|held| held.1 <= now);
    }

    /// A write that fails may still arrive at any later time.
    fn write(&mut self, fails: bool) {
        let (start, ranges) = self.queue.take_changes();
        let change = QueueState {
            start: Some(start),
            ranges,
            ..self.opened.clone()
        };
        if !fails {
            self.store.ask(StateOperation::Write, change).unwrap();
            return self.seen.values_mut().for_each(|seen| {
                seen.confirmed = seen.known;
                seen.confirmed_not_before = seen.not_before;
            });
        }

        if self.bug != Some(Bug::FailedWritesAreForgotten) {
            self.queue.restore_changes(&change.ranges);
        }
        self.late.push(change);
    }

    fn write_letters(&mut self, fails: bool) -> Checked {
        if self.bug != Some(Bug::LetterBeforeTheWrite) {
            self.write(false);
        }
        for dead in self.queue.dead_ranges().collect::<Vec<_>>() {
            for (_, seen) in self.seen.range_mut(each(&dead.offsets)).filter(|_| !fails) {
                ensure(seen.may_die, "a healthy record was given up")?;
                seen.has_letter = true;
            }
            if !fails || self.bug == Some(Bug::DoneBeforeTheLetter) {
                self.queue.mark_dead_lettered(&dead.offsets);
            }
        }
        Ok(())
    }

    fn fail_over(&mut self) {
        self.opened = self.store.open(self.opened.leader_epoch.0 + 1).unwrap();
        for range in &mut self.opened.ranges {
            range.progress = match (self.bug, range.progress) {
                (Some(Bug::CountsAreNotRestored), RecordDeliveryState::Failed(_, hold)) => {
                    RecordDeliveryState::Failed(0, hold)
                }
                (Some(Bug::WaitsAreNotRestored), RecordDeliveryState::Failed(count, _)) => {
                    RecordDeliveryState::Failed(count, None)
                }
                (Some(Bug::DeadIsRestoredAsDone), RecordDeliveryState::Dead(_)) => {
                    RecordDeliveryState::Done
                }
                (_, progress) => progress,
            };
        }

        self.queue = SharePartition::restore(
            self.opened.start.unwrap_or_default(),
            &self.opened.ranges,
            self.now,
            &self.rules,
        );

        for seen in self.seen.values_mut() {
            seen.held = None;
            seen.not_before = seen.confirmed_not_before;
            seen.known = seen.confirmed;
        }
    }

    fn step(&mut self) -> Checked {
        let who: ConsumerId = self.below(3).to_string().into();
        let fails = self.below(3) == 0;
        match self.below(24) {
            0..5 => self.fetch(&who)?,
            5..15 => {
                let from = self.below(self.queue.end_offset().0 + 1);
                let first = (from..LOG_END)
                    .find(|at| self.holds(&who, *at))
                    .unwrap_or(from);
                let verdict = match self.below(6) {
                    0 => AcknowledgeType::Reject,
                    1 => AcknowledgeType::Renew,
                    2 => AcknowledgeType::Release,
                    _ => AcknowledgeType::Accept,
                };
                let end = first + 1 + self.below(3);
                self.settle(&who, first..end, verdict)?;
            }
            15..17 => self.pass(10),
            17..19 => self.write(fails),
            19 => self.write_letters(fails)?,
            20 => drop(
                self.late
                    .pop()
                    .map(|late| self.store.ask(StateOperation::Write, late)),
            ),
            21 => self.store.crash(),
            22 => self.fail_over(),
            _ => {
                self.queue.release_all(&who, self.now, &self.given());
                self.lose_locks(|held| held.0 == who);
            }
        }
        Ok(())
    }

    /// Without further faults, a consumer that accepts everything empties the queue.
    fn finish(&mut self) -> Checked {
        let who = ConsumerId::from("last");
        for _ in 0..LOG_END {
            self.pass(100);
            self.fetch(&who)?;
            for at in each(&(self.queue.start_offset()..self.queue.end_offset())) {
                if self.holds(&who, at) {
                    self.settle(&who, at..at + 1, AcknowledgeType::Accept)?;
                }
            }

            self.write_letters(false)?;
            if self.store.open(-1).unwrap().start == Some(Offset(LOG_END)) {
                return ensure(
                    self.seen.values().all(|it| it.is_accepted || it.has_letter),
                    "lost",
                );
            }
        }
        Err("stuck")
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Checked {
    let rules = QueueConfig {
        acquired_max: 14,
        backoff: Duration::from_secs(seed % 2 * 8),
        ..RULES
    };
    let mut world = World {
        random: seed,
        bug,
        rules,
        now: Duration::ZERO,
        store: Store::new(),
        queue: SharePartition::restore(Offset::ZERO, &[], Duration::ZERO, &rules),
        opened: QueueState::empty(ID),
        late: Vec::new(),
        seen: (0..LOG_END)
            .filter(|at| at / BATCH % 5 != 2)
            .map(|at| (at, Seen::default()))
            .collect(),
    };
    world.fail_over();
    (0..400).try_for_each(|_| world.step())?;
    world.finish()
}

#[test]
fn every_record_is_accepted_or_gets_a_letter_whatever_crashes() {
    let seeds = std::env::var("QUEUE_SEEDS").map_or(100, |seeds| seeds.parse().unwrap());
    (0..seeds).for_each(|seed| assert_eq!(run(seed, None), Ok(()), "seed {seed}"));
}

#[test]
fn planted_bugs_are_caught() {
    for (bug, violation) in [
        (Bug::LocksEndEarly, "held twice"),
        (Bug::NoBackoff, "retried early"),
        (Bug::FailedWritesAreForgotten, "delivered after its end"),
        (Bug::CountsAreNotRestored, "wrong count"),
        (Bug::WaitsAreNotRestored, "retried early"),
        (Bug::DeadIsRestoredAsDone, "lost"),
        (Bug::DoneBeforeTheLetter, "lost"),
        (Bug::LetterBeforeTheWrite, "delivered after its letter"),
    ] {
        assert!(
            (0..100).any(|seed| run(seed, Some(bug)) == Err(violation)),
            "{bug:?}"
        );
    }
}
