//! Limits the reminders that one worker has in flight.
//!
//! A worker that takes one call after the other would let a backlog of reminders time out in its
//! connection, again and again. So each worker has a window. It grows with responses that come
//! early or no later than with a smaller window. It halves with one that comes late or not at all.

use std::collections::{HashMap, HashSet, VecDeque};

use subjects::Peer;

use crate::limits::{WINDOW_FIRST, WINDOW_MAX};
use crate::store::Reminder;
use crate::turn::ActorId;

/// The window of each worker that has got a reminder.
#[derive(Debug, Default)]
pub(crate) struct ReminderWindows(HashMap<Peer, Window>);

#[derive(Debug)]
struct Window {
    size: usize,
    running: usize,
    /// The quickest response.
    fastest_ms: u64,
    /// The actor and the name of each reminder that has found no free slot, in the order of their
    /// arrival. It may be gone by now.
    queue: VecDeque<(ActorId, String)>,
    queued: HashSet<(ActorId, String)>,
}

impl ReminderWindows {
    /// Counts an actor's reminder (a stored timer) as running and returns true if the worker's
    /// concurrency window has a free slot. Otherwise it queues the reminder once, and returns
    /// false.
    pub(crate) fn try_start(&mut self, worker: Peer, id: &ActorId, reminder: &Reminder) -> bool {
        let new_window = || Window {
            size: WINDOW_FIRST,
            running: 0,
            fastest_ms: u64::MAX,
            queue: VecDeque::new(),
            queued: HashSet::new(),
        };

        let window = self.0.entry(worker).or_insert_with(new_window);
        let has_free_slot = window.running < window.size;
        if has_free_slot {
            window.running += 1;
        } else {
            let is_new = window.queued.insert((id.clone(), reminder.name.clone()));
            if is_new {
                window.queue.push_back((id.clone(), reminder.name.clone()));
            }
        }
        has_free_slot
    }

    /// Records that a reminder (an actor's stored timer) has ended at `worker`, and adapts the
    /// window: the number of reminders that the worker may run at once.
    ///
    /// A response that took more than half of `timeout_ms` halves the window. A fast one widens it
    /// by one if reminders are waiting. Fast means below a quarter of the timeout, or at most 25%
    /// slower than the worker's best.
    pub(crate) fn record_completion(&mut self, worker: Peer, elapsed_ms: u64, timeout_ms: u64) {
        let Some(window) = self.0.get_mut(&worker) else {
            return;
        };
        window.running = window.running.saturating_sub(1);
        window.fastest_ms = window.fastest_ms.min(elapsed_ms);

        // A worker that runs its calls side by side takes no longer for more of them.
        let is_near_fastest = elapsed_ms <= window.fastest_ms + window.fastest_ms / 4;
        if elapsed_ms > timeout_ms / 2 {
            window.size = window.size.div_ceil(2);
        } else if (elapsed_ms < timeout_ms / 4 || is_near_fastest) && !window.queue.is_empty() {
            window.size = WINDOW_MAX.min(window.size + 1);
        } else if window.running == 0 && window.queue.is_empty() {
            // Forget an idle worker's window, because its next reminders may be slower work.
            self.0.remove(&worker);
        }
    }

    /// Takes the reminder that has waited longest, if the worker has a free slot for it.
    pub(crate) fn pop_waiting(&mut self, worker: Peer) -> Option<(ActorId, String)> {
        let window = self
            .0
            .get_mut(&worker)
            .filter(|window| window.running < window.size)?;
        window
            .queue
            .pop_front()
            .inspect(|reminder| _ = window.queued.remove(reminder))
    }

    /// Forgets workers, and returns the reminders that have waited for them.
    pub(crate) fn remove_workers(
        &mut self,
        is_gone: impl Fn(Peer) -> bool,
    ) -> Vec<(ActorId, String)> {
        let gone = self.0.extract_if(|worker, _| is_gone(*worker));
        gone.flat_map(|(_, window)| window.queue).collect()
    }
}

#[cfg(test)]
mod tests {
    use subjects::service::Per;

    use super::*;

    /// The most reminders under way at a worker that needs so long for its nth of them, with a
    /// timeout of a second.
    fn widest(used_ms: impl Fn(u64) -> u64) -> u64 {
        let mut windows = ReminderWindows::default();
        let worker = Peer { node: 1, id: 1 };
        let mut widest = 0;
        let id = ActorId::for_call("s", Per::Service, "s", worker).unwrap();
        for _ in 0..6 {
            let reminder = |index: u64| Reminder {
                name: index.to_string(),
                subject: String::new(),
                due_ms: 0,
            };
            let running = (0..100)
                .take_while(|index| windows.try_start(worker, &id, &reminder(*index)))
                .count() as u64;
            (1..=running).for_each(|nth| windows.record_completion(worker, used_ms(nth), 1_000));
            widest = widest.max(running);
        }
        widest
    }

    #[test]
    fn a_slow_worker_that_takes_one_call_after_the_other_gets_none_that_times_out() {
        for each_ms in [300, 450, 600, 950] {
            assert!(
                widest(|nth| nth * each_ms) * each_ms < 1_000,
                "{each_ms} ms"
            );
        }
    }

    #[test]
    fn a_worker_that_runs_its_calls_side_by_side_gets_ever_more() {
        assert_eq!(widest(|_| 400), 32);
    }
}
