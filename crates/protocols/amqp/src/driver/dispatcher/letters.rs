//! The records that wait for their dead letters, and the order in which they get their attempts.

use std::collections::VecDeque;
use std::time::Duration;

use crate::driver::dead_letters::{Attempt, DeadLetter};
use crate::driver::rpc::QueueReply;

type Reply = tokio::sync::oneshot::Sender<QueueReply>;

/// The first and the longest pause while a queue has no room for dead letters.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Records that are looked at for one attempt.
const ATTEMPT_RECORDS_MAX: usize = 1_024;
/// The most refused dead letters that are retried at a time. They are mostly large.
const REFUSED_RETRIES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct PendingDeadLetters {
    pub waiting: VecDeque<DeadLetter>,
    /// The dead letters that a topic has refused. They wait apart, so that they hold up no others.
    refused: VecDeque<DeadLetter>,
    /// The dead letters that get a last attempt, because the queue is about to be deleted.
    last: VecDeque<DeadLetter>,
    /// How many dead letters the current attempt has.
    under_way: usize,
    /// Whether a purge has covered them.
    is_attempt_purged: bool,
    /// The new requests to store all dead letters. They move to `answering`, where they wait until `last` is empty.
    asking: Vec<Reply>,
    answering: Vec<Reply>,
    /// The attempts that have failed since a dead letter was last stored.
    failures: u32,
    is_hindered: bool,
    has_protected: bool,
    has_undeliverable: bool,
}

impl PendingDeadLetters {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.refused.len() + self.last.len() + self.under_way
    }

    pub(super) fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Whether a dead letter waits because an ACL denies it or its policy has ended. A purge drops such dead letters.
    pub(super) fn has_protected(&self) -> bool {
        self.has_protected && self.len() > 0
    }

    /// Whether a dead letter waits that cannot be stored and must not be lost. The queue then neither expires nor auto-deletes.
    pub(super) fn keeps_queue(&self) -> bool {
        (self.has_protected || self.has_undeliverable) && self.len() > 0
    }

    /// Removes all dead letters. Those of the current attempt follow with [`Self::apply_purge`].
    pub(super) fn purge(&mut self) -> Vec<DeadLetter> {
        self.is_attempt_purged = self.under_way > 0;
        self.refused.drain(..).chain(self.waiting.drain(..)).chain(self.last.drain(..)).collect()
    }

    /// Makes all dead letters of an attempt count as done, if a purge has come while it ran.
    pub(super) fn apply_purge(&mut self, attempt: &mut Attempt) {
        if std::mem::take(&mut self.is_attempt_purged) {
            let Attempt { done, left, refused, unroutable, orphaned, .. } = attempt;
            for unfinished in [left, refused, unroutable, orphaned] {
                done.append(unfinished);
            }
        }
    }

    /// Queues some of the refused dead letters for another attempt.
    pub(super) fn retry_refused(&mut self) {
        self.waiting.extend(self.refused.drain(..self.refused.len().min(REFUSED_RETRIES_MAX)));
    }

    /// Registers a request to store all pending dead letters. `reply` is answered once each of them has had its last attempt. Dead letters
    /// that are added later do not delay the answer.
    pub(super) fn store_all(&mut self, reply: Reply) {
        self.answering.retain(|it| !it.is_closed());
        self.asking.push(reply);
    }

    /// Whether a request to store all dead letters waits for its answer.
    pub(super) fn is_asked(&self) -> bool {
        !self.asking.is_empty() || !self.answering.is_empty()
    }

    /// Starts an attempt. Returns its dead letters, and whether it is their last attempt. `None` if an attempt is in progress, or nothing
    /// waits.
    ///
    /// With `may_have_more`, the dispatcher may have dead letters that the last attempt does not cover, so it keeps its queue.
    pub(super) fn begin(&mut self, may_have_more: bool) -> Option<(Vec<DeadLetter>, bool)> {
        if self.under_way > 0 {
            return None;
        }
        if !self.asking.is_empty() {
            self.answering.append(&mut self.asking);
            self.last.extend(self.refused.drain(..).chain(self.waiting.drain(..)));
        }

        let is_last = !self.last.is_empty();
        if !is_last {
            let keeps_queue = may_have_more || self.keeps_queue();
            for reply in self.answering.drain(..) {
                drop(reply.send(if keeps_queue { QueueReply::InUse } else { QueueReply::Stored }));
            }
        }

        let source = if is_last { &mut self.last } else { &mut self.waiting };
        self.under_way = source.len().min(ATTEMPT_RECORDS_MAX);
        (self.under_way > 0).then(|| (source.drain(..self.under_way).collect(), is_last))
    }

    /// Forgets all dead letters, including those of the current attempt. Requests to store them stay, and are still answered.
    pub(super) fn clear(&mut self) {
        let asking = std::mem::take(&mut self.asking);
        let answering = std::mem::take(&mut self.answering);
        *self = PendingDeadLetters { asking, answering, ..PendingDeadLetters::default() };
    }

    /// The pause after the current attempt, if that fails.
    pub(super) fn pause(&self) -> Duration {
        env::doubled(PAUSE_MIN, PAUSE_MAX, self.failures.min(8))
    }

    /// Ends the current attempt, and queues its unfinished dead letters again. Returns the finished ones, and whether this attempt has
    /// failed after one that had not.
    pub(super) fn finish(&mut self, attempt: Attempt) -> (Vec<DeadLetter>, bool) {
        let Attempt {
            done,
            left,
            refused,
            unroutable,
            has_failed,
            is_last,
            has_protected,
            has_undeliverable,
            orphaned: _,
        } = attempt;
        self.under_way = 0;
        self.has_protected = has_protected || (self.has_protected && self.len() > 0);
        self.has_undeliverable = has_undeliverable || (self.has_undeliverable && self.len() > 0);

        // A dead letter that was refused before has passed. The cause is probably gone, so all refused ones are retried at once.
        if done.iter().any(|it| it.was_refused) {
            self.waiting.append(&mut self.refused);
        }

        self.refused.extend(refused);
        self.waiting.extend(unroutable);
        let source = if is_last { &mut self.last } else { &mut self.waiting };
        for letter in left.into_iter().rev() {
            source.push_front(letter);
        }

        self.failures = if done.is_empty() { self.failures.saturating_add(1) } else { 0 };
        let begins_to_wait = has_failed && !self.is_hindered;
        self.is_hindered = has_failed;
        (done, begins_to_wait)
    }
}

#[cfg(test)]
mod tests {
    use records::Offset;
    use tokio::sync::oneshot;

    use super::*;
    use crate::driver::dead_letters::Cause;

    fn dead(offset: i64) -> DeadLetter {
        let offset = Offset(offset);
        let cause = Cause::Rejected;
        DeadLetter {
            offset,
            level: 0,
            cause,
            deliveries: 1,
            missing_queues: Vec::new(),
            was_refused: false,
        }
    }

    #[test]
    fn a_deletion_waits_for_the_letters_before_it_and_for_no_later_one() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.waiting.extend([dead(0), dead(1)]);
        let (left, _) = letters.begin(false).unwrap();
        letters.store_all(reply);
        assert!(letters.begin(false).is_none());
        letters.finish(Attempt { left, has_failed: true, ..Attempt::default() });

        let (mut done, is_last) = letters.begin(false).unwrap();
        assert_eq!((done.len(), is_last), (2, true));
        letters.waiting.push_back(dead(2));
        letters.finish(Attempt { left: done.split_off(1), done, is_last, ..Attempt::default() });

        let (unroutable, is_last) = letters.begin(false).unwrap();
        assert_eq!((unroutable[0].offset, unroutable.len(), is_last), (Offset(1), 1, true));
        assert!(answer.try_recv().is_err());
        letters.finish(Attempt { unroutable, is_last, ..Attempt::default() });

        // The queue may stay after all, so the unroutable one is kept.
        let (rest, is_last) = letters.begin(false).unwrap();
        assert_eq!((rest.len(), is_last, answer.try_recv().is_ok()), (2, false, true));
    }

    #[test]
    fn a_purge_covers_the_letters_of_a_running_attempt_and_no_later_one() {
        let mut letters = PendingDeadLetters::default();
        letters.waiting.extend([dead(0), dead(1)]);
        let (mut refused, _) = letters.begin(false).unwrap();
        assert!(letters.purge().is_empty());
        letters.waiting.push_back(dead(2));

        let mut attempt = Attempt { left: refused.split_off(1), refused, ..Attempt::default() };
        letters.apply_purge(&mut attempt);
        assert_eq!((letters.finish(attempt).0.len(), letters.len()), (2, 1));

        let (left, _) = letters.begin(false).unwrap();
        let mut attempt = Attempt { left, ..Attempt::default() };
        letters.apply_purge(&mut attempt);
        assert_eq!((letters.finish(attempt).0.len(), letters.len()), (0, 1));
    }

    #[test]
    fn a_stalled_dispatcher_keeps_its_queue() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.store_all(reply);

        assert!(letters.begin(true).is_none());
        assert!(matches!(answer.try_recv(), Ok(QueueReply::InUse)));
    }

    #[test]
    fn an_undeliverable_letter_keeps_its_queue_until_it_is_stored() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.waiting.push_back(dead(0));
        letters.store_all(reply);
        let (refused, is_last) = letters.begin(false).unwrap();
        letters.finish(Attempt { refused, is_last, has_undeliverable: true, ..Attempt::default() });

        assert!(letters.begin(false).is_none());
        assert!(matches!(answer.try_recv(), Ok(QueueReply::InUse)));
        assert!(letters.keeps_queue());
        assert!(!letters.has_protected(), "a purge would drop the letter");

        letters.retry_refused();
        let (done, _) = letters.begin(false).unwrap();
        letters.finish(Attempt { done, ..Attempt::default() });
        assert!(!letters.keeps_queue());
    }
}
