//! Appending batches to partitions, and waiting until they are acknowledged.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

pub use log::Durability;
use log::{AppendError, Intake, Origin, RecordFault, Verification};
use records::stamps::Claimant;
use records::{LeaderEpoch, Offset};
use replication::{AppendRefusal, Partition, WaiterKey, Waiters};
pub use replication::{Appended, Unacknowledged};
use security::{Author, Caller, Destination, Guard};

/// Permission for the first records of a transaction in a partition. `None` if the transaction is open there.
pub type Admission = Option<Verification>;

/// Which acknowledgement a producer wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// None.
    None,
    /// The leader has the records, on stable storage unless the topic is relaxed.
    Leader,
    /// Every in-sync replica has the records, on stable storage unless the topic is relaxed.
    All,
}

/// What the stamps of a batch need to know about its sender. The default checks and adds nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sender<'a> {
    /// The user of whom the stamps must be true. `None` if the sender may write any stamp.
    pub claimant: Option<Claimant<'a>>,
    /// The author of the delayed records. `None` if no denial can apply to the sender.
    pub author: Option<Author<'a>>,
}

impl<'a> Sender<'a> {
    /// Describes a caller who writes to a topic directly.
    #[must_use]
    pub fn of(guard: &Guard, caller: &'a Caller) -> Sender<'a> {
        if guard.is_open() || caller.is_node() {
            return Sender::default();
        }

        let claimant = Claimant { user: caller.name(), owner: None };
        Sender {
            claimant: (!guard.may_write_stamps(caller)).then_some(claimant),
            author: Some(Author::new(caller.who(), caller.user_id(), Destination::Topic)),
        }
    }
}

/// Like [`append_from`], for batches whose stamps the broker has written or checked.
pub fn append(
    partition: &Arc<Partition>,
    batches: &[u8],
    acks: Acks,
    admission: Admission,
) -> Result<Appended, AppendRefusal> {
    append_from(Sender::default(), partition, batches, acks, admission)
}

/// Appends batches of a client, with their delayed records hidden from readers. Does not wait for the disk.
///
/// `admission` is needed if the batch begins a transaction in the partition. The transaction's coordinator
/// grants it.
pub fn append_from(
    sender: Sender<'_>,
    partition: &Arc<Partition>,
    batches: &[u8],
    acks: Acks,
    admission: Admission,
) -> Result<Appended, AppendRefusal> {
    let replicas_min = match acks {
        Acks::None | Acks::Leader => 0,
        Acks::All => partition.min_in_sync(),
    };
    let origin = admission.map_or(Origin::Client, Origin::Transaction);
    let count_traffic = |appended: &Appended| partition.count_in(&appended.info);

    let rewritten = if partition.delays_delivery() {
        hide_delayed(partition, batches, sender.author)?
    } else {
        None
    };
    let stored = rewritten.as_deref().unwrap_or(batches);
    let added_bytes = stored.len().saturating_sub(batches.len());
    let intake = Intake { claimant: sender.claimant, added_bytes, expected_end: None };
    partition.append_from_client(stored, origin, intake, replicas_min).inspect(count_traffic)
}

/// The batch with its delayed records hidden; `None` if it has none.
#[cold]
fn hide_delayed(
    partition: &Partition,
    batch: &[u8],
    author: Option<Author<'_>>,
) -> Result<Option<Vec<u8>>, AppendError> {
    let config = partition.config();
    let size = batch.len();
    let max = config.max_message_bytes;
    if size - log::copy_allowance(batch, &config).min(size)
        > usize::try_from(max).unwrap_or(usize::MAX)
    {
        return Err(AppendError::BatchTooLarge { size, max });
    }

    let author = author.as_ref().map(Author::encode);
    let author = author.as_ref().map(String::as_bytes);
    let held =
        coordinators::delay::hold(batch, partition.now(), config.decompressed_bytes_max, author);
    held.map_err(|(index, refusal)| {
        let records = vec![RecordFault { index, message: refusal.to_string() }];
        AppendError::InvalidRecord { message: refusal.to_string(), records }
    })
}

/// Why records were not acknowledged before the client's timeout. They may still be acknowledged later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckTimeoutCause {
    /// Fewer replicas are in sync than the topic demands.
    NotEnoughReplicas,
    /// A follower is slow.
    TimedOut,
}

/// Waits until all records below `offset`, appended in `epoch`, are acknowledged.
pub async fn acknowledged(
    partition: &Arc<Partition>,
    offset: Offset,
    epoch: LeaderEpoch,
) -> Result<(), Unacknowledged> {
    let mut waiting = Acknowledgement::of(partition.clone(), offset, epoch, Acks::All);
    poll_fn(|context| waiting.poll(context)).await
}

/// What became of records; `None` if that is not decided yet.
type Outcome = Option<Result<(), Unacknowledged>>;

/// A wait until all records below an offset are acknowledged. Deregisters from the partition when dropped.
#[derive(Debug)]
pub struct Acknowledgement {
    partition: Arc<Partition>,
    offset: Offset,
    /// The wait ends when another epoch begins: the records may have been replaced by others then.
    epoch: LeaderEpoch,
    /// The leader's own copy is enough.
    is_leader_enough: bool,
    /// The entry in the partition's waiters, while the task is registered.
    waiter_key: Option<WaiterKey>,
}

impl Acknowledgement {
    /// Creates the wait. It registers with the partition when it is first polled.
    #[must_use]
    pub fn of(
        partition: Arc<Partition>,
        offset: Offset,
        epoch: LeaderEpoch,
        acks: Acks,
    ) -> Acknowledgement {
        // With one replica, acks=1 and acks=all mean the same, and waiting for the high watermark wakes fewer tasks.
        // During a move, the leader's copy is not enough, because the move may drop it.
        let is_leader_enough =
            acks != Acks::All && partition.replica_count() > 1 && !partition.is_moving();
        Acknowledgement { partition, offset, epoch, is_leader_enough, waiter_key: None }
    }

    /// Whether followers have to store the records as well.
    #[must_use]
    pub fn waits_for_followers(&self) -> bool {
        !self.is_leader_enough && self.partition.replica_count() > 1
    }

    /// Whether this node has stored the records, as the topic's durability asks.
    #[must_use]
    pub fn is_stored_here(&self) -> bool {
        self.partition.own_end() >= self.offset
    }

    /// The reason to report when the wait times out.
    #[must_use]
    pub fn too_late(&self) -> AckTimeoutCause {
        let in_sync = self.partition.in_sync_count();
        let needed = self.partition.min_in_sync();
        if in_sync < needed {
            AckTimeoutCause::NotEnoughReplicas
        } else {
            AckTimeoutCause::TimedOut
        }
    }

    /// The outcome. If it is not decided yet, registers the task to be woken.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Unacknowledged>> {
        if let Some(outcome) = self.outcome() {
            if outcome.is_ok() {
                // The partition removed the entry when it moved the high watermark.
                self.waiter_key = None;
            }
            return Poll::Ready(outcome);
        }

        // Registers before it checks again: tasks are woken when the log directory fails, the topic is
        // deleted or another broker leads.
        self.waiter_key = self.waiters().register(self.waiter_key, self.offset, context.waker());
        match self.outcome() {
            Some(outcome) => Poll::Ready(outcome),
            None => Poll::Pending,
        }
    }

    fn outcome(&self) -> Outcome {
        if self.is_leader_enough {
            self.partition.outcome_here(self.offset, self.epoch)
        } else {
            self.partition.outcome(self.offset, self.epoch)
        }
    }

    /// The list that wakes the task when [`Acknowledgement::outcome`] may have changed.
    fn waiters(&self) -> &Waiters {
        if self.is_leader_enough { self.partition.own_waiters() } else { self.partition.waiters() }
    }
}

impl Drop for Acknowledgement {
    fn drop(&mut self) {
        if let Some(key) = self.waiter_key {
            self.waiters().deregister(key);
        }
    }
}
