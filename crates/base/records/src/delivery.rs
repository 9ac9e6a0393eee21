//! The delivery state of a partition that a share group consumes as a queue.
//!
//! Plain data. The leader of the partition and the coordinator that stores the state exchange it,
//! so both the state machines and the client between nodes need these types.

use std::ops::Range;

use crate::ids::{LeaderEpoch, Offset, Timestamp};

/// Identifies the partition that a group consumes as a queue.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct QueueId {
    /// The id of the topic.
    pub topic: [u8; 16],
    /// The number of the partition.
    pub partition: i32,
}

/// The stored delivery state of a record. It only ever advances in the order of these variants.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum RecordDeliveryState {
    /// This many deliveries have failed, and there will be another. If the hold is a lease, the
    /// last delivery may still succeed.
    Failed(i16, Option<Hold>),
    /// Discarded after this many deliveries. The dead-letter topic may not have the record yet.
    Dead(i16),
    /// Acknowledged, or discarded permanently.
    Done,
}

/// Keeps a record from being delivered: a lease, or the wait for a retry.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Hold {
    /// Identifies the lease, or is 0 for the wait before a retry. A lease that replaces another
    /// within one delivery has a higher token.
    pub token: i64,
    /// When it ends.
    pub until: Timestamp,
}

/// Records with the same progress.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StateRange {
    /// The records.
    pub offsets: Range<Offset>,
    /// Their progress.
    pub progress: RecordDeliveryState,
}

/// The first and last offset, delivery state and delivery count of Kafka's state batch. Then the
/// token and the end of a [`Hold`], or zeros.
pub type StateBatchFields = (i64, i64, i8, i16, (i64, i64));

/// Kafka's delivery states.
const AVAILABLE: i8 = 0;
const ACKNOWLEDGED: i8 = 2;
const ARCHIVING: i8 = 3;
const ARCHIVED: i8 = 4;

impl StateRange {
    /// Decodes a share group's state batch (KIP-932): first and last offset, delivery state and
    /// delivery count. Walser adds a hold, which keeps the records from being delivered: the token
    /// and end time of a lease or a retry delay, or zeros.
    ///
    /// Returns `None` if the fields are invalid.
    #[must_use]
    pub fn from_fields(
        (first_offset, last_offset, state, delivery_count, (token, hold_until_ms)): StateBatchFields,
    ) -> Option<StateRange> {
        let hold = (hold_until_ms > 0).then_some(Hold {
            token,
            until: Timestamp(hold_until_ms),
        });
        let progress = match state {
            AVAILABLE => RecordDeliveryState::Failed(delivery_count, hold),
            ARCHIVING => RecordDeliveryState::Dead(delivery_count),
            ACKNOWLEDGED | ARCHIVED => RecordDeliveryState::Done,
            _ => return None,
        };
        let offsets = Offset(first_offset)..Offset(last_offset.checked_add(1)?);
        (0 <= first_offset && first_offset <= last_offset && delivery_count >= 0)
            .then_some(StateRange { offsets, progress })
    }

    /// Encodes the range as a share group's state batch (KIP-932): first and last offset, delivery
    /// state and delivery count. Then come the token and end time of the lease or retry delay that
    /// holds the records back, or zeros.
    #[must_use]
    pub fn to_fields(&self) -> StateBatchFields {
        let (state, delivery_count, hold) = match self.progress {
            RecordDeliveryState::Failed(delivery_count, hold) => (AVAILABLE, delivery_count, hold),
            RecordDeliveryState::Dead(delivery_count) => (ARCHIVING, delivery_count, None),
            RecordDeliveryState::Done => (ACKNOWLEDGED, 1, None),
        };
        let hold = hold.map_or((0, 0), |hold| (hold.token, hold.until.0));
        (
            self.offsets.start.0,
            (self.offsets.end - 1).0,
            state,
            delivery_count,
            hold,
        )
    }
}

/// The stored state of a queue, or a change of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct QueueState {
    /// The queue.
    pub id: QueueId,
    /// Changes when the queue is reset, which fences a leader that does not know of that.
    pub state_epoch: i32,
    /// The epoch of the partition's leader, which fences earlier leaders.
    pub leader_epoch: LeaderEpoch,
    /// Every record below this offset is done. `None` until the first leader has chosen it.
    pub start: Option<Offset>,
    /// How many records from `start` on are done. The coordinator counts them.
    pub done: i32,
    /// Records from `start` on. Those that no range names have not failed yet.
    pub ranges: Vec<StateRange>,
    /// Where the dead records may have dead letters already. In a change, `None` changes nothing.
    pub dead_letter_attempt: Option<DeadLetterAttempt>,
}

/// Where a queue's leader has begun to write dead letters. It is stored before the write, so the
/// next leader finds those dead letters however many others have followed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DeadLetterAttempt {
    /// The id of the dead-letter topic.
    pub topic: [u8; 16],
    /// The number of its partition.
    pub partition: i32,
    /// The dead letters have at least this offset.
    pub from: Offset,
}

impl QueueState {
    /// Creates a state that only identifies the queue: it has no epochs, no start and no ranges.
    #[must_use]
    pub fn empty(id: QueueId) -> QueueState {
        QueueState {
            id,
            state_epoch: -1,
            leader_epoch: LeaderEpoch::NONE,
            ..QueueState::default()
        }
    }

    /// The start as Kafka encodes it.
    #[must_use]
    pub fn encoded_start_offset(&self) -> i64 {
        self.start.map_or(-1, |start| start.0)
    }

    /// Sets the start from Kafka's encoding.
    #[must_use]
    pub fn with_encoded_start_offset(self, start_offset: i64) -> QueueState {
        QueueState {
            start: (start_offset >= 0).then_some(Offset(start_offset)),
            ..self
        }
    }
}

/// What a coordinator is asked to do with the state of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum StateOperation {
    /// Forgets all progress and sets the start. Without a state epoch, the coordinator chooses the
    /// next one.
    Reset,
    /// Returns the state to a leader and fences earlier leaders. Creates the state if there is
    /// none.
    Open,
    /// Adds progress.
    Write,
    /// Removes the state.
    Delete,
    /// Returns the state without its ranges.
    Summarize,
}

/// Why a coordinator rejected a request.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize,
)]
pub enum StateError {
    /// Another broker stores the state.
    #[error("this broker does not store the state of the group's queues")]
    NotCoordinator,
    /// The state is being loaded.
    #[error("the state of the group's queues is being loaded")]
    Loading,
    /// The state cannot be read or stored at the moment. A change may have been stored.
    #[error("the state of the group's queues is not available")]
    Unavailable,
    /// The partition has a newer leader.
    #[error("the partition has a newer leader")]
    FencedLeader,
    /// The queue was reset or deleted.
    #[error("the queue was reset or deleted")]
    FencedState,
    /// The coordinator does not know the partition.
    #[error("this cluster has no such partition")]
    UnknownPartition,
    /// The request is malformed or exceeds a limit.
    #[error("the state is invalid, or exceeds a limit of the coordinator")]
    Invalid,
}

/// The response for one queue.
pub type StateOutcome = Result<QueueState, StateError>;
