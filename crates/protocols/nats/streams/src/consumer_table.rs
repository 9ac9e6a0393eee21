//! The consumers of a stream: by name, by filter, and by when they need a turn.
//!
//! A message costs only the consumers whose filters select it. A consumer changes only inside
//! [`ConsumerTable::update`] or a visit, which note it for the next checkpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use deadlines::Deadlines;
use names::FilterTrie;
use subjects::NatsSyntax;

use crate::checkpoint::{Change, Key};
use crate::consumer::{Consumer, Round, Served};
use crate::output::Output;
use crate::time::Now;

#[derive(Debug, Default)]
pub(crate) struct ConsumerTable {
    slots: BTreeMap<Arc<str>, Slot>,
    by_filter: FilterTrie<BTreeSet<Arc<str>>, NatsSyntax>,
    schedule: Schedule,
    timers: Deadlines<i64, Arc<str>>,
    /// The stored consumers that were deleted since the last checkpoint.
    deleted: Vec<Arc<str>>,
    /// Counts the visits, so that a consumer with several matching filters gets only one.
    visit_count: u64,
}

#[derive(Debug)]
struct Slot {
    consumer: Box<Consumer>,
    timer_ms: Option<i64>,
    last_visit: u64,
    /// Its part of `Schedule::memory_bytes`.
    counted_bytes: usize,
    is_queued: bool,
    is_noted: bool,
}

#[derive(Debug, Default)]
struct Schedule {
    /// The consumers that wait for a turn. It may name deleted ones.
    queue: VecDeque<Arc<str>>,
    /// The consumers for the next checkpoint. It may name deleted ones.
    changed: Vec<Arc<str>>,
    /// About the memory of all consumers.
    memory_bytes: usize,
}

/// Whether a change gives a consumer something to do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Needed,
    Unneeded,
}

impl Turn {
    pub fn needed_if(condition: bool) -> Turn {
        if condition {
            Turn::Needed
        } else {
            Turn::Unneeded
        }
    }
}

impl Schedule {
    fn note(&mut self, slot: &mut Slot, turn: Turn) {
        self.memory_bytes -= slot.counted_bytes;
        slot.counted_bytes = slot.consumer.memory_bytes();
        self.memory_bytes += slot.counted_bytes;

        if turn == Turn::Needed && !slot.is_queued {
            slot.is_queued = true;
            self.queue.push_back(slot.consumer.name.clone());
        }
        if slot.consumer.has_unstored_changes() && !slot.is_noted {
            slot.is_noted = true;
            self.changed.push(slot.consumer.name.clone());
        }
    }
}

impl ConsumerTable {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.schedule.memory_bytes
    }

    pub fn get(&self, name: &str) -> Option<&Consumer> {
        self.slots.get(name).map(|slot| &*slot.consumer)
    }

    /// All consumers, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Consumer> {
        self.slots.values().map(|slot| &*slot.consumer)
    }

    /// Adds a consumer whose name is free.
    pub fn insert(&mut self, consumer: Box<Consumer>, outputs: &mut Vec<Output>) {
        let name = consumer.name.clone();
        for filter in consumer.filters().iter() {
            self.by_filter.update(filter, |names| {
                names.get_or_insert_default().insert(name.clone())
            });
        }
        outputs.extend(
            consumer
                .target()
                .map(|target| Output::Watch(target.clone(), name.clone())),
        );

        let mut slot = Slot {
            consumer,
            timer_ms: None,
            last_visit: 0,
            counted_bytes: 0,
            is_queued: false,
            is_noted: false,
        };
        self.schedule.note(&mut slot, Turn::Needed);
        self.slots.insert(name, slot);
    }

    /// Takes a consumer out, so that its filters or its subject can change. Checkpoints keep it.
    pub fn take(&mut self, name: &str, outputs: &mut Vec<Output>) -> Option<Box<Consumer>> {
        let (name, slot) = self.slots.remove_entry(name)?;
        self.schedule.memory_bytes -= slot.counted_bytes;
        self.timers.reschedule(&name, slot.timer_ms, None);
        for filter in slot.consumer.filters().iter() {
            self.by_filter.update(filter, |names| {
                names.take_if(|names| names.remove(&name) && names.is_empty());
            });
        }
        outputs.extend(
            slot.consumer
                .target()
                .map(|target| Output::Unwatch(target.clone(), name)),
        );
        Some(slot.consumer)
    }

    /// Removes a consumer for good.
    pub fn delete(&mut self, name: &str, outputs: &mut Vec<Output>) -> Option<Box<Consumer>> {
        let consumer = self.take(name, outputs)?;
        if consumer.is_stored() {
            self.deleted.push(consumer.name.clone());
        }
        Some(consumer)
    }

    /// Changes a consumer, but not its filters or its subject.
    pub fn update<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Consumer) -> (T, Turn),
    ) -> Option<T> {
        let slot = self.slots.get_mut(name)?;
        let (result, turn) = change(&mut slot.consumer);
        self.schedule.note(slot, turn);
        Some(result)
    }

    /// Whether the filters of any consumer select a subject.
    pub fn has_match(&self, subject: &str) -> bool {
        let mut has_match = false;
        self.by_filter
            .for_each_match(subject, &mut |_| has_match = true);
        has_match
    }

    /// Calls `visit` with each consumer whose filters select a subject.
    pub fn visit_matching(&mut self, subject: &str, mut visit: impl FnMut(&mut Consumer) -> Turn) {
        if self.slots.is_empty() {
            return;
        }
        self.visit_count += 1;
        self.by_filter.for_each_match(subject, &mut |names| {
            for name in names {
                if let Some(slot) = self.slots.get_mut(name)
                    && slot.last_visit != self.visit_count
                {
                    slot.last_visit = self.visit_count;
                    let turn = visit(&mut slot.consumer);
                    self.schedule.note(slot, turn);
                }
            }
        });
    }

    pub fn visit_all(&mut self, mut visit: impl FnMut(&mut Consumer) -> Turn) {
        for slot in self.slots.values_mut() {
            let turn = visit(&mut slot.consumer);
            self.schedule.note(slot, turn);
        }
    }

    /// When a consumer needs its next turn. It is in the past if one waits.
    pub fn next_turn_ms(&self) -> Option<i64> {
        if self.schedule.queue.is_empty() {
            self.timers.first().map(|(due_ms, _)| due_ms)
        } else {
            Some(i64::MIN)
        }
    }

    /// Gives the consumers their turns until the round is full. Returns the inactive ones.
    pub fn serve(&mut self, round: &mut Round<'_>) -> Vec<Arc<str>> {
        while let Some(((_, name), ())) = self.timers.pop_due(round.now.ms) {
            if let Some(slot) = self.slots.get_mut(&name) {
                slot.timer_ms = None;
                self.schedule.note(slot, Turn::Needed);
            }
        }

        let mut inactive = Vec::new();
        while !round.is_full()
            && let Some(name) = self.schedule.queue.pop_front()
        {
            let Some(slot) = self.slots.get_mut(&name) else {
                continue;
            };
            slot.is_queued = false;
            let served = slot.consumer.serve(round);
            self.schedule
                .note(slot, Turn::needed_if(served == Served::Unfinished));
            match served {
                Served::Idle(timer_ms) if timer_ms != slot.timer_ms => {
                    self.timers.reschedule(&name, slot.timer_ms, timer_ms);
                    slot.timer_ms = timer_ms;
                }
                Served::Idle(_) | Served::Unfinished => {}
                Served::Inactive => inactive.push(name),
            }
        }
        inactive
    }

    pub fn has_unstored_changes(&self) -> bool {
        !self.schedule.changed.is_empty() || !self.deleted.is_empty()
    }

    /// Adds what has changed since the last checkpoint. Deletions come first, because a new
    /// consumer may have such a name.
    pub fn write_changes(&mut self, changes: &mut Vec<Change>, now: Now) {
        changes.extend(
            self.deleted
                .drain(..)
                .map(|name| Key::delete_consumer(&name)),
        );
        for name in std::mem::take(&mut self.schedule.changed) {
            if let Some(slot) = self.slots.get_mut(&name).filter(|slot| slot.is_noted) {
                slot.is_noted = false;
                slot.consumer.write_changes(changes, now);
            }
        }
    }
}
