//! The records that wait for their dead letters, and the order in which they get their attempts.

use std::collections::VecDeque;
use std::time::Duration;

use crate::driver::dead_letters::{Attempt, Dead};
use crate::driver::rpc::Answer;
use crate::driver::slots::Reply;

/// The first and the longest pause while a queue has no room for dead letters.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Records that are looked at for one attempt.
const ATTEMPT_RECORDS_MAX: usize = 1_024;
/// Refused letters that are tried again at a time. They are mostly large.
const REFUSED_RETRIES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Letters {
    pub waiting: VecDeque<Dead>,
    /// Those whose letters a topic has refused. They wait aside, so that they hold up no others.
    refused: VecDeque<Dead>,
    /// Those that have to be stored before the queue goes.
    last: VecDeque<Dead>,
    /// How many the current attempt has.
    under_way: usize,
    /// Requests to store all letters: the new ones, and those that wait for `last`.
    asking: Vec<Reply>,
    answering: Vec<Reply>,
    /// The attempts that have failed since a letter got through.
    failures: u32,
    is_hindered: bool,
    has_protected: bool,
}

impl Letters {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.refused.len() + self.last.len() + self.under_way
    }

    pub(super) fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Whether a letter waits because of a denial or an ended policy. The queue then neither expires nor deletes itself.
    pub(super) fn has_protected(&self) -> bool {
        self.has_protected && self.len() > 0
    }

    /// Gives up the letters that wait aside or for their first attempt.
    pub(super) fn purge(&mut self) -> Vec<Dead> {
        self.refused.drain(..).chain(self.waiting.drain(..)).collect()
    }

    pub(super) fn retry_refused(&mut self) {
        self.waiting.extend(self.refused.drain(..self.refused.len().min(REFUSED_RETRIES_MAX)));
    }

    /// Answers once each record that waits now has had its last attempt. Later ones do not delay that.
    pub(super) fn store_all(&mut self, reply: Reply) {
        self.answering.retain(|it| !it.is_closed());
        self.asking.push(reply);
    }

    /// The records for the next attempt, and whether it is their last. `None` while one is under way.
    pub(super) fn begin(&mut self) -> Option<(Vec<Dead>, bool)> {
        if self.under_way > 0 {
            return None;
        }
        if !self.asking.is_empty() {
            self.answering.append(&mut self.asking);
            self.last.extend(self.refused.drain(..).chain(self.waiting.drain(..)));
        }

        let is_last = !self.last.is_empty();
        if !is_last {
            self.answering.drain(..).for_each(|it| drop(it.send(Answer::Stored)));
        }

        let source = if is_last { &mut self.last } else { &mut self.waiting };
        self.under_way = source.len().min(ATTEMPT_RECORDS_MAX);
        (self.under_way > 0).then(|| (source.drain(..self.under_way).collect(), is_last))
    }

    /// Forgets all records, also those of the current attempt. The requests to store them get their answers.
    pub(super) fn clear(&mut self) {
        let asking = std::mem::take(&mut self.asking);
        let answering = std::mem::take(&mut self.answering);
        *self = Letters { asking, answering, ..Letters::default() };
    }

    /// The pause after the current attempt, if that fails.
    pub(super) fn pause(&self) -> Duration {
        env::doubled(PAUSE_MIN, PAUSE_MAX, self.failures.min(8))
    }

    /// Returns the records that are done, and whether letters have just begun to wait.
    pub(super) fn finish(&mut self, attempt: Attempt) -> (Vec<Dead>, bool) {
        let Attempt { done, left, refused, unroutable, has_failed, is_last, has_protected } =
            attempt;
        self.under_way = 0;
        self.has_protected = has_protected || (self.has_protected && self.len() > 0);

        // What has held one letter up is over, so the others need not wait for their turns.
        if done.iter().any(|it| it.was_refused) {
            self.waiting.append(&mut self.refused);
        }

        self.refused.extend(refused);
        self.waiting.extend(unroutable);
        let source = if is_last { &mut self.last } else { &mut self.waiting };
        left.into_iter().rev().for_each(|it| source.push_front(it));
        self.failures = if done.is_empty() { self.failures.saturating_add(1) } else { 0 };
        (done, !std::mem::replace(&mut self.is_hindered, has_failed) && has_failed)
    }
}

#[cfg(test)]
mod tests {
    use records::Offset;
    use tokio::sync::oneshot;

    use super::*;
    use crate::driver::dead_letters::Cause;

    fn dead(offset: i64) -> Dead {
        let offset = Offset(offset);
        let cause = Cause::Rejected;
        Dead { offset, level: 0, cause, deliveries: 1, owed: Vec::new(), was_refused: false }
    }

    #[test]
    fn a_deletion_waits_for_the_letters_before_it_and_for_no_later_one() {
        let mut letters = Letters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.waiting.extend([dead(0), dead(1)]);
        let (left, _) = letters.begin().unwrap();
        letters.store_all(reply);
        assert!(letters.begin().is_none());
        letters.finish(Attempt { left, has_failed: true, ..Attempt::default() });

        let (mut done, is_last) = letters.begin().unwrap();
        assert_eq!((done.len(), is_last), (2, true));
        letters.waiting.push_back(dead(2));
        letters.finish(Attempt { left: done.split_off(1), done, is_last, ..Attempt::default() });

        let (unroutable, is_last) = letters.begin().unwrap();
        assert_eq!((unroutable[0].offset, unroutable.len(), is_last), (Offset(1), 1, true));
        assert!(answer.try_recv().is_err());
        letters.finish(Attempt { unroutable, is_last, ..Attempt::default() });

        // The queue may stay after all, so the unroutable one is kept.
        let (rest, is_last) = letters.begin().unwrap();
        assert_eq!((rest.len(), is_last, answer.try_recv().is_ok()), (2, false, true));
    }
}
