//! Appending batches to partitions, and waiting until they are acknowledged.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

pub use log::Durability;
use log::{AppendError, AppendOptions, AppendOrigin, RejectedRecord, VerificationGuard};
use records::stamps::ProducerIdentity;
use records::{LeaderEpoch, Offset};
pub use replication::{AckError, AppendedBatches};
use replication::{Partition, PartitionAppendError, WaiterKey, Waiters};
use security::{Caller, Destination, RecordAuthor, SecurityGuard};

/// The transaction coordinator's permission for the first records of a transaction in a partition.
/// `None` if the transaction is already open there.
pub type TransactionVerification = Option<VerificationGuard>;

/// Which acknowledgement a producer wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// None.
    None,
    /// The leader has the records, on stable storage unless the topic is relaxed.
    Leader,
    /// Every in-sync replica has the records. All but a straggler have them on stable storage,
    /// unless the topic is relaxed.
    All,
}

/// Who sends a batch, as far as its stamps (record headers that the broker vouches for) depend on
/// that. The default checks and adds nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchSender<'a> {
    /// The user whom the stamps must name truthfully. `None` if the sender may write any stamp.
    pub claimant: Option<ProducerIdentity<'a>>,
    /// The author to record in delayed records. `None` if no deny ACL can apply to the sender.
    pub author: Option<RecordAuthor<'a>>,
}

impl<'a> BatchSender<'a> {
    /// Describes a client that produces to a topic directly. Nothing is checked for another node,
    /// or while authorization is off.
    #[must_use]
    pub fn from_caller(guard: &SecurityGuard, caller: &'a Caller) -> BatchSender<'a> {
        if guard.is_auth_disabled() || caller.is_node() {
            return BatchSender::default();
        }

        let claimant = ProducerIdentity {
            user: caller.name(),
            owner_hash: None,
        };
        BatchSender {
            claimant: (!guard.may_write_stamps(caller)).then_some(claimant),
            author: Some(RecordAuthor::new(
                caller.principal_and_address(),
                caller.user_id(),
                Destination::Topic,
            )),
        }
    }
}

/// Appends batches that the broker has built or already checked, so their stamps (headers that the
/// broker vouches for) are not checked again. Does not wait for the disk.
pub fn append(
    partition: &Arc<Partition>,
    batches: &[u8],
    acks: Acks,
    verification: TransactionVerification,
) -> Result<AppendedBatches, PartitionAppendError> {
    append_from_sender(
        BatchSender::default(),
        partition,
        batches,
        acks,
        verification,
    )
}

/// Appends a client's batches to the leader's log. On a topic with delayed delivery, first rewrites
/// the delayed records so that consumers do not see them yet. Does not wait for the disk.
///
/// `verification` is the transaction coordinator's permission, which is needed if the batch begins
/// a transaction in the partition.
pub fn append_from_sender(
    sender: BatchSender<'_>,
    partition: &Arc<Partition>,
    batches: &[u8],
    acks: Acks,
    verification: TransactionVerification,
) -> Result<AppendedBatches, PartitionAppendError> {
    let min_in_sync = match acks {
        Acks::None | Acks::Leader => 0,
        Acks::All => partition.min_in_sync(),
    };
    let origin = verification.map_or(AppendOrigin::Client, AppendOrigin::Transaction);
    let count_traffic = |appended: &AppendedBatches| partition.count_produced(&appended.info);

    let rewritten = if partition.delays_delivery() {
        hide_delayed_records(partition, batches, sender.author)?
    } else {
        None
    };
    let batches_to_store = rewritten.as_deref().unwrap_or(batches);
    // The bytes that the broker has added do not count against `max.message.bytes`.
    let added_bytes = batches_to_store.len().saturating_sub(batches.len());
    let append_options = AppendOptions {
        claimant: sender.claimant,
        added_bytes,
        expected_end: None,
    };
    partition
        .append_from_client(batches_to_store, origin, append_options, min_in_sync)
        .inspect(count_traffic)
}

/// Rewrites a batch so that consumers do not see its delayed records before they are due. Returns
/// `None` if it has no delayed records. `author` is stored with them, so that ACLs can be applied
/// to their producer.
#[cold]
fn hide_delayed_records(
    partition: &Partition,
    batch: &[u8],
    author: Option<RecordAuthor<'_>>,
) -> Result<Option<Vec<u8>>, AppendError> {
    let config = partition.config();
    let size = batch.len();
    let max = config.max_message_bytes;
    // Check the size first, so that an oversized batch is not decompressed.
    if size - log::copied_record_allowance(batch, &config).min(size)
        > usize::try_from(max).unwrap_or(usize::MAX)
    {
        return Err(AppendError::BatchTooLarge { size, max });
    }

    let author = author.as_ref().map(RecordAuthor::encode);
    let author = author.as_ref().map(String::as_bytes);
    let rewritten = coordinators::delay::hide_delayed_records(
        batch,
        partition.now(),
        config.decompressed_bytes_max,
        author,
    );
    rewritten.map_err(|(index, error)| {
        let records = vec![RejectedRecord {
            index,
            message: error.to_string(),
        }];
        AppendError::InvalidRecord {
            message: error.to_string(),
            records,
        }
    })
}

/// Why records were not acknowledged before the client's timeout. They may still be acknowledged
/// later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckTimeoutCause {
    /// Fewer replicas are in sync than the topic demands.
    NotEnoughReplicas,
    /// A follower is slow.
    TimedOut,
}

/// Waits until all in-sync replicas have the records below `offset`, which were appended in leader
/// epoch `epoch`.
pub async fn wait_for_acks(
    partition: &Arc<Partition>,
    offset: Offset,
    epoch: LeaderEpoch,
) -> Result<(), AckError> {
    let mut ack_wait = AckWait::new(partition.clone(), offset, epoch, Acks::All);
    poll_fn(|context| ack_wait.poll(context)).await
}

/// Whether records were acknowledged or have failed; `None` if that is not decided yet.
type AckOutcome = Option<Result<(), AckError>>;

/// A wait until all records below an offset are acknowledged. Deregisters from the partition when
/// dropped.
#[derive(Debug)]
pub struct AckWait {
    partition: Arc<Partition>,
    offset: Offset,
    /// The wait ends when another epoch begins: the records may have been replaced by others then.
    epoch: LeaderEpoch,
    /// Whether the leader's own copy is enough, as with `acks=1`.
    is_leader_enough: bool,
    /// The entry in the partition's waiters, while the task is registered.
    waiter_key: Option<WaiterKey>,
}

impl AckWait {
    /// Creates a wait until the records below `offset` are stored as `acks` demands. It registers
    /// with the partition when it is first polled.
    #[must_use]
    pub fn new(
        partition: Arc<Partition>,
        offset: Offset,
        epoch: LeaderEpoch,
        acks: Acks,
    ) -> AckWait {
        // With one replica, acks=1 and acks=all mean the same, and waiting for the high watermark
        // wakes fewer tasks. During a reassignment, the leader's copy is not enough, because the
        // reassignment may drop it.
        let is_leader_enough =
            acks != Acks::All && partition.replica_count() > 1 && !partition.is_reassigning();
        AckWait {
            partition,
            offset,
            epoch,
            is_leader_enough,
            waiter_key: None,
        }
    }

    /// Whether followers have to store the records as well.
    #[must_use]
    pub fn waits_for_followers(&self) -> bool {
        !self.is_leader_enough && self.partition.replica_count() > 1
    }

    /// Whether this node has stored the records, as the topic's durability asks.
    #[must_use]
    pub fn is_stored_locally(&self) -> bool {
        self.partition.stored_end() >= self.offset
    }

    /// The reason to report to the producer when the wait for its acknowledgement times out.
    #[must_use]
    pub fn timeout_cause(&self) -> AckTimeoutCause {
        let in_sync = self.partition.in_sync_count();
        let min_in_sync = self.partition.min_in_sync();
        if in_sync < min_in_sync {
            AckTimeoutCause::NotEnoughReplicas
        } else {
            AckTimeoutCause::TimedOut
        }
    }

    /// Returns whether the records were acknowledged or have failed. While that is undecided,
    /// registers the task to be woken.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AckError>> {
        if let Some(outcome) = self.outcome() {
            if outcome.is_ok() {
                // The partition removed the entry when it moved the high watermark.
                self.waiter_key = None;
            }
            return Poll::Ready(outcome);
        }

        // Registers before it checks again: tasks are woken when the log directory fails, the topic
        // is deleted or another broker leads.
        self.waiter_key = self
            .waiters()
            .register(self.waiter_key, self.offset, context.waker());
        match self.outcome() {
            Some(outcome) => Poll::Ready(outcome),
            None => Poll::Pending,
        }
    }

    fn outcome(&self) -> AckOutcome {
        if self.is_leader_enough {
            self.partition.leader_ack_outcome(self.offset, self.epoch)
        } else {
            self.partition.ack_outcome(self.offset, self.epoch)
        }
    }

    /// The list that wakes the task when [`AckWait::outcome`] may have changed.
    fn waiters(&self) -> &Waiters {
        if self.is_leader_enough {
            self.partition.leader_ack_waiters()
        } else {
            self.partition.waiters()
        }
    }
}

impl Drop for AckWait {
    fn drop(&mut self) {
        if let Some(key) = self.waiter_key {
            self.waiters().deregister(key);
        }
    }
}
