//! The records that wait for their dead letters, and the order in which they get their attempts.

use std::collections::VecDeque;
use std::time::Duration;

use crate::driver::dead_letters::{DeadLetter, DeadLetterAttempt};
use crate::driver::rpc::QueueResponse;

type ResponseSender = tokio::sync::oneshot::Sender<QueueResponse>;

/// The first and the longest backoff while a target queue cannot take dead letters.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Records that are looked at for one attempt.
const ATTEMPT_RECORDS_MAX: usize = 1_024;
/// The most rejected dead letters that are retried at a time. They are mostly large.
const REJECTED_RETRIES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct PendingDeadLetters {
    pub waiting: VecDeque<DeadLetter>,
    /// The dead letters that a topic has rejected. They wait apart, so that they hold up no others.
    rejected: VecDeque<DeadLetter>,
    /// The dead letters that get a last attempt, because the queue is about to be deleted.
    awaiting_last_attempt: VecDeque<DeadLetter>,
    /// How many dead letters the current attempt has.
    in_flight_count: usize,
    /// Whether a purge has covered them.
    is_attempt_purged: bool,
    /// The new requests to store all dead letters. They move to `active_flush_requests`, where they
    /// wait until `awaiting_last_attempt` is empty.
    new_flush_requests: Vec<ResponseSender>,
    active_flush_requests: Vec<ResponseSender>,
    /// The attempts that have failed since a dead letter was last stored.
    failed_attempts: u32,
    has_last_attempt_failed: bool,
    has_protected: bool,
    has_undeliverable: bool,
}

impl PendingDeadLetters {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
            + self.rejected.len()
            + self.awaiting_last_attempt.len()
            + self.in_flight_count
    }

    pub(super) fn has_rejected(&self) -> bool {
        !self.rejected.is_empty()
    }

    /// Whether a dead letter waits because an ACL denies it or its policy has ended. A purge drops
    /// such dead letters.
    pub(super) fn has_protected(&self) -> bool {
        self.has_protected && self.len() > 0
    }

    /// Whether a dead letter waits that cannot be stored and must not be lost. The queue then
    /// neither expires nor auto-deletes.
    pub(super) fn blocks_deletion(&self) -> bool {
        (self.has_protected || self.has_undeliverable) && self.len() > 0
    }

    /// Removes all dead letters. Those of the current attempt follow with [`Self::apply_purge`].
    pub(super) fn purge(&mut self) -> Vec<DeadLetter> {
        self.is_attempt_purged = self.in_flight_count > 0;
        self.rejected
            .drain(..)
            .chain(self.waiting.drain(..))
            .chain(self.awaiting_last_attempt.drain(..))
            .collect()
    }

    /// Makes all dead letters of an attempt count as finished, if the queue was purged while the
    /// attempt ran.
    pub(super) fn apply_purge(&mut self, attempt: &mut DeadLetterAttempt) {
        if std::mem::take(&mut self.is_attempt_purged) {
            let DeadLetterAttempt {
                finished,
                to_retry,
                rejected,
                unroutable,
                orphaned,
                ..
            } = attempt;
            for unfinished in [to_retry, rejected, unroutable, orphaned] {
                finished.append(unfinished);
            }
        }
    }

    /// Queues some of the rejected dead letters for another attempt.
    pub(super) fn retry_rejected(&mut self) {
        self.waiting.extend(
            self.rejected
                .drain(..self.rejected.len().min(REJECTED_RETRIES_MAX)),
        );
    }

    /// Registers a request to store all pending dead letters. `responder` gets its response once
    /// each of them has had its last attempt. Dead letters that are added later do not delay that.
    pub(super) fn request_flush(&mut self, responder: ResponseSender) {
        self.active_flush_requests
            .retain(|responder| !responder.is_closed());
        self.new_flush_requests.push(responder);
    }

    /// Whether a request to store all dead letters waits for its response.
    pub(super) fn has_flush_request(&self) -> bool {
        !self.new_flush_requests.is_empty() || !self.active_flush_requests.is_empty()
    }

    /// Takes the dead letters for the next attempt to publish them. Also returns whether it is
    /// their last attempt before the queue's deletion. `None` if an attempt is in progress, or
    /// nothing waits.
    ///
    /// A flush request (to store all dead letters) gives all pending ones a last attempt, and gets
    /// its response here once they have had it. That response is `InUse` if the queue must stay,
    /// which also holds if the dispatcher `may_have_more` dead letters than are listed here.
    pub(super) fn start_attempt(&mut self, may_have_more: bool) -> Option<(Vec<DeadLetter>, bool)> {
        if self.in_flight_count > 0 {
            return None;
        }
        if !self.new_flush_requests.is_empty() {
            self.active_flush_requests
                .append(&mut self.new_flush_requests);
            self.awaiting_last_attempt
                .extend(self.rejected.drain(..).chain(self.waiting.drain(..)));
        }

        let is_last_attempt = !self.awaiting_last_attempt.is_empty();
        if !is_last_attempt {
            let must_keep_queue = may_have_more || self.blocks_deletion();
            for responder in self.active_flush_requests.drain(..) {
                drop(responder.send(if must_keep_queue {
                    QueueResponse::InUse
                } else {
                    QueueResponse::DeadLettersStored
                }));
            }
        }

        let source = if is_last_attempt {
            &mut self.awaiting_last_attempt
        } else {
            &mut self.waiting
        };
        self.in_flight_count = source.len().min(ATTEMPT_RECORDS_MAX);
        (self.in_flight_count > 0).then(|| {
            (
                source.drain(..self.in_flight_count).collect(),
                is_last_attempt,
            )
        })
    }

    /// Forgets all dead letters, including those of the current attempt. Requests to store them
    /// stay, and still get their responses.
    pub(super) fn clear(&mut self) {
        let new_flush_requests = std::mem::take(&mut self.new_flush_requests);
        let active_flush_requests = std::mem::take(&mut self.active_flush_requests);
        *self = PendingDeadLetters {
            new_flush_requests,
            active_flush_requests,
            ..PendingDeadLetters::default()
        };
    }

    /// Returns the backoff after the current attempt, if that fails.
    pub(super) fn backoff(&self) -> Duration {
        env::exponential_backoff(BACKOFF_MIN, BACKOFF_MAX, self.failed_attempts.min(8))
    }

    /// Ends the current attempt to publish dead letters, and queues its unfinished ones again.
    /// Returns the finished ones, and whether this is the first failure after an attempt that has
    /// succeeded.
    pub(super) fn finish_attempt(&mut self, attempt: DeadLetterAttempt) -> (Vec<DeadLetter>, bool) {
        let DeadLetterAttempt {
            finished,
            to_retry,
            rejected,
            unroutable,
            has_failed,
            is_last_attempt,
            has_protected,
            has_undeliverable,
            orphaned: _,
        } = attempt;
        self.in_flight_count = 0;
        // The flags of earlier attempts hold for as long as any of their dead letters may be
        // pending.
        self.has_protected = has_protected || (self.has_protected && self.len() > 0);
        self.has_undeliverable = has_undeliverable || (self.has_undeliverable && self.len() > 0);

        // A dead letter that was rejected before has been stored. The cause is probably gone, so
        // all rejected ones are retried at once.
        if finished.iter().any(|dead_letter| dead_letter.was_rejected) {
            self.waiting.append(&mut self.rejected);
        }

        self.rejected.extend(rejected);
        self.waiting.extend(unroutable);
        let source = if is_last_attempt {
            &mut self.awaiting_last_attempt
        } else {
            &mut self.waiting
        };
        // They go back to the front, so that their order holds.
        for dead_letter in to_retry.into_iter().rev() {
            source.push_front(dead_letter);
        }

        self.failed_attempts = if finished.is_empty() {
            self.failed_attempts.saturating_add(1)
        } else {
            0
        };
        let is_first_failure = has_failed && !self.has_last_attempt_failed;
        self.has_last_attempt_failed = has_failed;
        (finished, is_first_failure)
    }
}

#[cfg(test)]
mod tests {
    use records::Offset;
    use tokio::sync::oneshot;

    use super::*;
    use crate::driver::dead_letters::DeadLetterCause;

    fn dead(offset: i64) -> DeadLetter {
        let offset = Offset(offset);
        let cause = DeadLetterCause::Rejected;
        DeadLetter {
            offset,
            priority_level: 0,
            cause,
            delivery_count: 1,
            missing_queues: Vec::new(),
            was_rejected: false,
        }
    }

    #[test]
    fn a_deletion_waits_for_the_letters_before_it_and_for_no_later_one() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.waiting.extend([dead(0), dead(1)]);
        let (left, _) = letters.start_attempt(false).unwrap();
        letters.request_flush(reply);
        assert!(letters.start_attempt(false).is_none());
        letters.finish_attempt(DeadLetterAttempt {
            to_retry: left,
            has_failed: true,
            ..DeadLetterAttempt::default()
        });

        let (mut done, is_last) = letters.start_attempt(false).unwrap();
        assert_eq!((done.len(), is_last), (2, true));
        letters.waiting.push_back(dead(2));
        letters.finish_attempt(DeadLetterAttempt {
            to_retry: done.split_off(1),
            finished: done,
            is_last_attempt: is_last,
            ..DeadLetterAttempt::default()
        });

        let (unroutable, is_last) = letters.start_attempt(false).unwrap();
        assert_eq!(
            (unroutable[0].offset, unroutable.len(), is_last),
            (Offset(1), 1, true)
        );
        assert!(answer.try_recv().is_err());
        letters.finish_attempt(DeadLetterAttempt {
            unroutable,
            is_last_attempt: is_last,
            ..DeadLetterAttempt::default()
        });

        // The queue may stay after all, so the unroutable one is kept.
        let (rest, is_last) = letters.start_attempt(false).unwrap();
        assert_eq!(
            (rest.len(), is_last, answer.try_recv().is_ok()),
            (2, false, true)
        );
    }

    #[test]
    fn a_purge_covers_the_letters_of_a_running_attempt_and_no_later_one() {
        let mut letters = PendingDeadLetters::default();
        letters.waiting.extend([dead(0), dead(1)]);
        let (mut refused, _) = letters.start_attempt(false).unwrap();
        assert!(letters.purge().is_empty());
        letters.waiting.push_back(dead(2));

        let mut attempt = DeadLetterAttempt {
            to_retry: refused.split_off(1),
            rejected: refused,
            ..DeadLetterAttempt::default()
        };
        letters.apply_purge(&mut attempt);
        assert_eq!(
            (letters.finish_attempt(attempt).0.len(), letters.len()),
            (2, 1)
        );

        let (left, _) = letters.start_attempt(false).unwrap();
        let mut attempt = DeadLetterAttempt {
            to_retry: left,
            ..DeadLetterAttempt::default()
        };
        letters.apply_purge(&mut attempt);
        assert_eq!(
            (letters.finish_attempt(attempt).0.len(), letters.len()),
            (0, 1)
        );
    }

    #[test]
    fn a_stalled_dispatcher_keeps_its_queue() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.request_flush(reply);

        assert!(letters.start_attempt(true).is_none());
        assert!(matches!(answer.try_recv(), Ok(QueueResponse::InUse)));
    }

    #[test]
    fn an_undeliverable_letter_keeps_its_queue_until_it_is_stored() {
        let mut letters = PendingDeadLetters::default();
        let (reply, mut answer) = oneshot::channel();
        letters.waiting.push_back(dead(0));
        letters.request_flush(reply);
        let (refused, is_last) = letters.start_attempt(false).unwrap();
        letters.finish_attempt(DeadLetterAttempt {
            rejected: refused,
            is_last_attempt: is_last,
            has_undeliverable: true,
            ..DeadLetterAttempt::default()
        });

        assert!(letters.start_attempt(false).is_none());
        assert!(matches!(answer.try_recv(), Ok(QueueResponse::InUse)));
        assert!(letters.blocks_deletion());
        assert!(!letters.has_protected(), "a purge would drop the letter");

        letters.retry_rejected();
        let (done, _) = letters.start_attempt(false).unwrap();
        letters.finish_attempt(DeadLetterAttempt {
            finished: done,
            ..DeadLetterAttempt::default()
        });
        assert!(!letters.blocks_deletion());
    }
}
