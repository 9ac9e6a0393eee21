//! Consumers that wait for records take turns here, in the order of their arrival.
//!
//! If all of them woke at once, the one nearest to the leader would win every race, and each record
//! would cost a request of every consumer. So only the first in line watches the queues. It gets a
//! *turn* when there is a record, and the next one looks only after a request for records has
//! ended that turn.
//!
//! A turn reserves nothing. A consumer that comes back for more does not wait in line, so a backlog
//! is served in parallel.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, timeout_at};
use parking_lot::Mutex;
use tokio::sync::watch;

/// A turn ends after this time if no request comes. Its consumer may have left, or have found
/// records at another leader. The time is longer than a round trip between two nodes.
///
/// Each unused turn halves the next, so that the consumers of a frozen node hold the line up for at
/// most twice this time, however many they are.
const TURN_MS_MAX: u64 = 25;

/// The consumers that wait for the same partitions.
#[derive(Debug, Default)]
pub(super) struct WaitingLine {
    /// The first in line holds this lock. Tokio grants it in the order of the requests. It guards
    /// the number of turns in a row that have expired.
    front: tokio::sync::Mutex<u32>,
    /// When the current turn expires, if there is one.
    turn: watch::Sender<Option<Deadline>>,
}

/// A line for each set of partitions, so that nobody waits behind a consumer of other partitions.
#[derive(Debug, Default)]
pub(super) struct WaitingLines(Mutex<HashMap<Vec<i32>, Arc<WaitingLine>>>);

impl WaitingLine {
    /// Waits until the caller is first in line and `records_available` has ended, and begins the
    /// caller's turn. Dropping the future leaves the line.
    pub(super) async fn wait_for_turn(&self, records_available: impl Future<Output = ()>) {
        let mut unused_turns = self.front.lock().await;

        let mut turn = self.turn.subscribe();
        let previous_turn = *turn.borrow_and_update();
        let has_expired = match previous_turn {
            Some(expiry) if expiry.has_passed() => true,
            Some(expiry) => timeout_at(expiry, turn.changed()).await.is_none(),
            None => false,
        };

        records_available.await;
        *unused_turns = if has_expired {
            unused_turns.saturating_add(1)
        } else {
            0
        };
        let turn_ms = TURN_MS_MAX.unbounded_shr(*unused_turns);
        self.turn
            .send_replace(Some(Deadline::after(Duration::from_millis(turn_ms))));
    }

    /// Ends the current turn, so that the next consumer looks for records.
    pub(super) fn end_turn(&self) {
        self.turn.send_if_modified(|turn| turn.take().is_some());
    }
}

impl WaitingLines {
    /// The line for these partitions, in whichever order they are named.
    pub(super) fn line_for(&self, partitions: &[i32]) -> Arc<WaitingLine> {
        let key = sorted(partitions);
        self.0.lock().entry(key).or_default().clone()
    }

    /// Ends the turn in the line for these partitions, after a request for their records.
    pub(super) fn end_turn(&self, partitions: &[i32]) {
        let lines = self.0.lock();
        if !lines.is_empty()
            && let Some(line) = lines.get(&sorted(partitions))
        {
            line.end_turn();
        }
    }

    /// Forgets the lines in which nobody waits. The sets of partitions change with their leaders.
    pub(super) fn remove_empty(&self) {
        self.0.lock().retain(|_, line| Arc::strong_count(line) > 1);
    }
}

fn sorted(partitions: &[i32]) -> Vec<i32> {
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    partitions
}

#[cfg(test)]
mod tests;
