//! The inputs and outputs of a [`SharePartition`](super::Queue).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use records::delivery::Hold;
use records::{Offset, Timestamp};

/// The name of a consumer.
pub type ConsumerId = Arc<str>;

/// The settings of a group. They may change between calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueConfig {
    /// How long a consumer holds a record.
    pub lock_duration: Duration,
    /// A record is discarded or dead-lettered after this many deliveries.
    pub deliveries_max: i16,
    /// The most records that all consumers may hold together.
    pub acquired_max: i64,
    /// The wait before the second delivery. It doubles with each further one, up to `backoff_max`.
    pub backoff: Duration,
    /// The longest wait between two deliveries.
    pub backoff_max: Duration,
    /// Records that are rejected or out of deliveries go to a dead-letter topic.
    pub has_dead_letter_topic: bool,
    /// The wall-clock time at which the queue's monotonic clock was zero. Deadlines are stored in
    /// wall-clock time, which other leaders know too.
    pub clock_origin: Timestamp,
}

impl QueueConfig {
    /// The stored form of a deadline.
    pub(super) fn stored_hold(&self, token: i64, until: Duration) -> Hold {
        Hold {
            token,
            until: self
                .clock_origin
                .plus_ms(until.as_millis().try_into().unwrap_or(i64::MAX)),
        }
    }

    /// The inverse of [`QueueConfig::stored_hold`].
    pub(super) fn deadline_of(&self, hold: Hold) -> Duration {
        Duration::from_millis(
            hold.until
                .0
                .saturating_sub(self.clock_origin.0)
                .try_into()
                .unwrap_or(0),
        )
    }

    /// The wait after so many failed deliveries.
    pub(super) fn backoff_after(&self, deliveries: i16) -> Duration {
        let factor = 2_u32.saturating_pow(u32::from(deliveries.unsigned_abs()).saturating_sub(1));
        self.backoff.saturating_mul(factor).min(self.backoff_max)
    }
}

/// Whether a record becomes a dead letter if a consumer fails its last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastAttempt {
    /// It does.
    Counts,
    /// It is delivered again, because the consumer is denied writing to the dead-letter topic.
    Repeats,
}

impl LastAttempt {
    /// The delivery count to store for a record that is delivered for the `count`th time. If a last
    /// attempt must not dead-letter the record, the count stays below the limit. It is stored, so a
    /// later leader need not know the consumer.
    pub(super) fn stored_delivery_count(self, count: i16, config: &QueueConfig) -> i16 {
        match self {
            LastAttempt::Counts => count,
            LastAttempt::Repeats => count.min(config.deliveries_max - 1),
        }
    }
}

/// How many more records one fetch response may take, from all of its queues together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchBudget {
    pub(super) remaining: i64,
    pub(super) is_strict: bool,
    pub(super) is_unused: bool,
    pub(super) last_attempt: LastAttempt,
}

impl FetchBudget {
    /// Allows `records` records, and the rest of the batch that has the last of them.
    #[must_use]
    pub fn whole_batches(records: i64) -> FetchBudget {
        FetchBudget {
            remaining: records,
            is_strict: false,
            is_unused: true,
            last_attempt: LastAttempt::Counts,
        }
    }

    /// Allows at most `records` records, even if that ends the response inside a batch.
    #[must_use]
    pub fn strict(records: i64) -> FetchBudget {
        FetchBudget {
            is_strict: true,
            ..FetchBudget::whole_batches(records)
        }
    }

    /// Sets what a failed last attempt of this consumer leads to.
    #[must_use]
    pub fn with_last_attempt(self, last_attempt: LastAttempt) -> FetchBudget {
        FetchBudget {
            last_attempt,
            ..self
        }
    }

    /// How many more records the response takes.
    #[must_use]
    pub fn remaining(&self) -> i64 {
        self.remaining
    }
}

/// Records that a consumer has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The records.
    pub offsets: Range<Offset>,
    /// How often they were delivered, including this time.
    pub count: i16,
}

/// What a consumer says about records that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// They are processed.
    Accept,
    /// They should be delivered again.
    Release,
    /// They cannot be processed.
    Reject,
    /// The consumer needs more time.
    Renew,
}

/// Records and their acknowledgement.
pub type AcknowledgedRange = (Range<Offset>, AcknowledgeType);

/// A consumer named a record that it does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the consumer does not hold the record at offset {0}; its lock may have expired")]
pub struct NotAcquired(pub Offset);

/// Why records are dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterCause {
    /// A consumer rejected them.
    Rejected,
    /// Their last delivery failed.
    Exhausted,
    /// They are half records that no producer has committed or rolled back.
    Unresolved,
}

/// Records that have to be written to the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadRange {
    /// The records.
    pub offsets: Range<Offset>,
    /// How often they were delivered.
    pub deliveries: i16,
    /// Why they are dead-lettered.
    pub cause: DeadLetterCause,
}

/// The open records of a queue, counted by their state.
#[derive(Clone, Copy, Debug, Default)]
pub struct InFlightCounts {
    /// They wait for a consumer, or for earlier records with their ordering keys.
    pub ready: i64,
    /// A consumer has them.
    pub acquired: i64,
    /// They wait for their next delivery.
    pub waiting: i64,
}

/// The delivery state of a record that is not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InFlightState {
    /// It waits for a consumer.
    Ready,
    /// It waits for earlier records with its ordering key.
    Blocked,
    /// This consumer has it.
    Held(ConsumerId),
    /// It waits for its next delivery.
    Retrying,
    /// It waits for the dead-letter topic.
    Dead,
}

/// The state of a part of a queue, for an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InFlightSnapshot {
    /// No record from this offset on was delivered.
    pub end: Offset,
    /// The records below `end` that are not done, in order, with their deliveries so far.
    pub in_flight: Vec<(Range<Offset>, i16, InFlightState)>,
}

impl InFlightSnapshot {
    /// A record's delivery state, and how often it was delivered. `None` if it is done.
    #[must_use]
    pub fn delivery_state(&self, offset: Offset) -> Option<(InFlightState, i16)> {
        let index = self
            .in_flight
            .partition_point(|(offsets, ..)| offsets.end <= offset);
        match self
            .in_flight
            .get(index)
            .filter(|(offsets, ..)| offsets.start <= offset)
        {
            Some((_, deliveries, state)) => Some((state.clone(), *deliveries)),
            None => (offset >= self.end).then_some((InFlightState::Ready, 0)),
        }
    }

    /// The first offset that is not done.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.in_flight
            .first()
            .map_or(self.end, |(offsets, ..)| offsets.start)
    }
}

/// The token and the deadline under which one response locks its records.
#[derive(Clone, Debug)]
pub struct Lease {
    pub(super) token: i64,
    pub(super) holder: ConsumerId,
    pub(super) until: Duration,
    pub(super) is_sequential: bool,
    pub(super) last_attempt: LastAttempt,
}

impl Lease {
    /// `token` identifies the response. It is positive, and no other response may use it.
    #[must_use]
    pub fn new(token: i64, until: Duration) -> Lease {
        let holder = Lease::holder_of(token);
        Lease {
            token,
            holder,
            until,
            is_sequential: false,
            last_attempt: LastAttempt::Counts,
        }
    }

    /// Like [`Lease::new`], for a consumer that processes a response in order. It may get several
    /// records with the same ordering key.
    #[must_use]
    pub fn sequential(token: i64, until: Duration) -> Lease {
        Lease {
            is_sequential: true,
            ..Lease::new(token, until)
        }
    }

    /// Sets what a failed last attempt of this consumer leads to.
    #[must_use]
    pub fn with_last_attempt(self, last_attempt: LastAttempt) -> Lease {
        Lease {
            last_attempt,
            ..self
        }
    }

    /// Returns the holder of the lease with this token.
    #[must_use]
    pub fn holder_of(token: i64) -> ConsumerId {
        token.to_string().into()
    }
}

/// Why a lease gets a new deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseExtension {
    /// Its consumer is alive. The token stays.
    Renew,
    /// Its consumer needs more time, or asks for a retry. The token grows by one, so a renewal that
    /// is under way cannot undo this.
    Replace,
    /// Like [`LeaseExtension::Replace`], but the delivery does not count under this leader.
    Suspend,
}

/// The token of the wait before a retry, after a lease was given back. It outranks that lease.
pub(super) const RELEASED_TOKEN: i64 = i64::MAX;
