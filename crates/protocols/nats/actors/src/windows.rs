//! Limits the reminders that one worker has under way.
//!
//! A worker that takes one call after the other would let a backlog of reminders time out in its connection, again and again. So
//! each worker has a window. It grows with answers that come early or no later than with a smaller window. It halves with one that
//! comes late or not at all.

use std::collections::{HashMap, HashSet, VecDeque};

use subjects::Peer;

use crate::limits::{WINDOW_FIRST, WINDOW_MAX};
use crate::store::Reminder;
use crate::turn::Id;

/// The window of each worker that has got a reminder.
#[derive(Debug, Default)]
pub(crate) struct Windows(HashMap<Peer, Window>);

#[derive(Debug)]
struct Window {
    size: usize,
    running: usize,
    /// The quickest answer.
    least_ms: u64,
    /// The actor and the name of each reminder that has found no room, in the order of their arrival. It may be gone by now.
    line: VecDeque<(Id, String)>,
    in_line: HashSet<(Id, String)>,
}

impl Windows {
    /// Counts a reminder as running and returns true if the worker's window has room. Otherwise it queues the reminder.
    pub(crate) fn admit(&mut self, worker: Peer, id: &Id, reminder: &Reminder) -> bool {
        let new = || Window {
            size: WINDOW_FIRST,
            running: 0,
            least_ms: u64::MAX,
            line: VecDeque::new(),
            in_line: HashSet::new(),
        };

        let window = self.0.entry(worker).or_insert_with(new);
        let has_room = window.running < window.size;
        if has_room {
            window.running += 1;
        } else if window.in_line.insert((id.clone(), reminder.name.clone())) {
            window.line.push_back((id.clone(), reminder.name.clone()));
        }
        has_room
    }

    /// Notes that a reminder has ended after `used_ms` of its `timeout_ms`, and grows or shrinks the worker's window.
    pub(crate) fn end(&mut self, worker: Peer, used_ms: u64, timeout_ms: u64) {
        let Some(window) = self.0.get_mut(&worker) else { return };
        window.running = window.running.saturating_sub(1);
        window.least_ms = window.least_ms.min(used_ms);

        // A worker that runs its calls side by side takes no longer for more of them.
        let is_unhurried = used_ms <= window.least_ms + window.least_ms / 4;
        if used_ms > timeout_ms / 2 {
            window.size = window.size.div_ceil(2);
        } else if (used_ms < timeout_ms / 4 || is_unhurried) && !window.line.is_empty() {
            window.size = WINDOW_MAX.min(window.size + 1);
        } else if window.running == 0 && window.line.is_empty() {
            // The next backlog may be slower work.
            self.0.remove(&worker);
        }
    }

    /// The reminder that has waited longest, if the worker has room for it.
    pub(crate) fn next(&mut self, worker: Peer) -> Option<(Id, String)> {
        let window = self.0.get_mut(&worker).filter(|it| it.running < it.size)?;
        window.line.pop_front().inspect(|it| _ = window.in_line.remove(it))
    }

    /// Forgets workers, and returns the reminders that have waited for them.
    pub(crate) fn leave(&mut self, is_gone: impl Fn(Peer) -> bool) -> Vec<(Id, String)> {
        let gone = self.0.extract_if(|worker, _| is_gone(*worker));
        gone.flat_map(|it| it.1.line).collect()
    }
}

#[cfg(test)]
mod tests {
    use subjects::service::Per;

    use super::*;

    /// The most reminders under way at a worker that needs so long for its nth of them, with a timeout of a second.
    fn widest(used_ms: impl Fn(u64) -> u64) -> u64 {
        let mut windows = Windows::default();
        let worker = Peer { node: 1, id: 1 };
        let mut widest = 0;
        let id = Id::of("s", Per::Service, "s", worker).unwrap();
        for _ in 0..6 {
            let reminder =
                |it: u64| Reminder { name: it.to_string(), subject: String::new(), due_ms: 0 };
            let running =
                (0..100).take_while(|it| windows.admit(worker, &id, &reminder(*it))).count() as u64;
            (1..=running).for_each(|nth| windows.end(worker, used_ms(nth), 1_000));
            widest = widest.max(running);
        }
        widest
    }

    #[test]
    fn a_slow_worker_that_takes_one_call_after_the_other_gets_none_that_times_out() {
        for each_ms in [300, 450, 600, 950] {
            assert!(widest(|nth| nth * each_ms) * each_ms < 1_000, "{each_ms} ms");
        }
    }

    #[test]
    fn a_worker_that_runs_its_calls_side_by_side_gets_ever_more() {
        assert_eq!(widest(|_| 400), 32);
    }
}
