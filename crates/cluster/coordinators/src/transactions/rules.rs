//! How requests change the state of a transactional id.
//!
//! Two kinds of clients use it. Those of version 2 get a new epoch at the end of each transaction,
//! so a request that comes late or twice names the transaction it was meant for. Older ones keep
//! their epoch, and only an init or a timeout raises it.

use super::error::TransactionError;
use super::state::{
    Producer, TopicPartition, TransactionMetadata, TransactionPhase, TransactionStarts,
};
use records::{ProducerEpoch, ProducerId, Timestamp};
use std::collections::BTreeSet;

/// Why a request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Error(TransactionError),
    NeedsProducerId,
}

impl From<TransactionError> for Rejection {
    fn from(error: TransactionError) -> Self {
        Self::Error(error)
    }
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Commit,
    Abort,
}

/// What an accepted request leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The state does not change. The client gets the current producer id and epoch.
    Keep,
    /// The new state. The client gets the producer id and epoch in it.
    Change(TransactionMetadata),
    /// The new state. The client has to try again.
    Retry(TransactionMetadata),
}

/// The first state of a new transactional id, which gets the producer id `unused_id`. Fails if the
/// caller has not supplied one.
///
/// `client_producer` is what the client had before its transactional id expired. It is kept as the
/// previous producer, so that a retry of the request is recognized.
pub(super) fn initial_state(
    client_producer: Option<Producer>,
    timeout_ms: i32,
    unused_id: Option<ProducerId>,
    wall_time: Timestamp,
) -> Result<TransactionMetadata, Rejection> {
    Ok(TransactionMetadata {
        producer: new_producer(unused_id)?,
        previous_producer: client_producer,
        timeout_ms,
        phase: TransactionPhase::Empty,
        started: Timestamp::NONE,
        election_checksum: 0,
        updated: wall_time,
        version: 0,
    })
}

impl TransactionMetadata {
    /// Handles InitProducerId: a new client takes over the transactional id (`client_producer` is
    /// `None`), or its client continues after an error (KIP-360). An open transaction is aborted
    /// first, and the client has to retry. `unused_id` is needed only if the epochs are exhausted.
    pub(super) fn init(
        &self,
        client_producer: Option<Producer>,
        timeout_ms: i32,
        unused_id: Option<ProducerId>,
        wall_time: Timestamp,
    ) -> Result<Decision, Rejection> {
        let is_retry = client_producer.is_some() && client_producer == self.previous_producer;
        if !is_retry
            && client_producer.is_some_and(|client_producer| client_producer != self.producer)
        {
            return Err(TransactionError::ProducerFenced.into());
        }

        match self.phase {
            TransactionPhase::Ending { .. } => {
                return Err(TransactionError::ConcurrentTransactions.into());
            }
            // Without `client_producer`, the producer of the transaction is fenced for good.
            TransactionPhase::Ongoing { .. } => {
                return Ok(Decision::Retry(
                    self.force_abort(client_producer, wall_time),
                ));
            }
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => {}
        }

        let producer = if is_retry {
            self.current_or_new_producer(unused_id)?
        } else {
            self.bumped_or_new_producer(unused_id)?
        };
        let state = self.with_phase(TransactionPhase::Empty, wall_time);
        let started = Timestamp::NONE;
        Ok(Decision::Change(Self {
            producer,
            previous_producer: client_producer,
            timeout_ms,
            started,
            ..state
        }))
    }

    /// Returns the state with `partitions` added to the sender's transaction, which begins if none
    /// is open. `None` if the transaction has all of them already.
    pub(super) fn add_partitions(
        &self,
        sender: Producer,
        partitions: Vec<TopicPartition>,
        version: i8,
        wall_time: Timestamp,
    ) -> Result<Option<Self>, TransactionError> {
        self.check_sender(sender)?;
        let (mut transaction_partitions, started) = match &self.phase {
            TransactionPhase::Ending { .. } => {
                return Err(TransactionError::ConcurrentTransactions);
            }
            TransactionPhase::Ongoing { partitions } => (partitions.clone(), self.started),
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => {
                (BTreeSet::new(), wall_time)
            }
        };
        let count_before = transaction_partitions.len();
        transaction_partitions.extend(partitions);
        if transaction_partitions.len() == count_before {
            return Ok(None);
        }

        let state = self.with_phase(
            TransactionPhase::Ongoing {
                partitions: transaction_partitions,
            },
            wall_time,
        );
        Ok(Some(Self {
            previous_producer: None,
            started,
            version,
            ..state
        }))
    }

    /// The partitions that are not in the sender's open transaction.
    pub(super) fn missing_partitions(
        &self,
        sender: Producer,
        mut partitions: Vec<TopicPartition>,
    ) -> Result<Vec<TopicPartition>, TransactionError> {
        self.check_sender(sender)?;
        match &self.phase {
            TransactionPhase::Ending { .. } => {
                return Err(TransactionError::ConcurrentTransactions);
            }
            TransactionPhase::Ongoing {
                partitions: transaction_partitions,
            } => {
                partitions.retain(|partition| !transaction_partitions.contains(partition));
            }
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => {}
        }
        Ok(partitions)
    }

    /// Handles EndTxn: commits or aborts the sender's transaction. From transaction version 2, this
    /// also bumps the epoch. `unused_id` is needed only if the epochs are exhausted.
    pub(super) fn end(
        &self,
        sender: Producer,
        outcome: Outcome,
        version: i8,
        unused_id: Option<ProducerId>,
        wall_time: Timestamp,
    ) -> Result<Decision, Rejection> {
        let commit = outcome == Outcome::Commit;
        let bumps_epoch = version >= 2;
        if bumps_epoch && Some(sender) == self.previous_producer {
            return self.retry_end(outcome, unused_id, wall_time);
        }

        self.check_sender(sender)?;
        match &self.phase {
            TransactionPhase::Ongoing { .. } if bumps_epoch => {
                let producer = self.bumped_or_new_producer(unused_id)?;
                let state = self.prepare_end(outcome, sender.with_next_epoch(), version, wall_time);
                Ok(Decision::Change(Self {
                    producer,
                    previous_producer: Some(sender),
                    ..state
                }))
            }
            TransactionPhase::Ongoing { .. } => Ok(Decision::Change(
                self.prepare_end(outcome, sender, version, wall_time),
            )),
            // The client has begun its next transaction, and no partition of it was added yet.
            TransactionPhase::Ending { .. } if bumps_epoch => {
                Err(TransactionError::ConcurrentTransactions.into())
            }
            // Records may be under way that would begin the transaction. The new epoch fences them.
            TransactionPhase::Empty | TransactionPhase::Ended { .. } if bumps_epoch && !commit => {
                let producer = self.bumped_or_new_producer(unused_id)?;
                let state =
                    self.with_phase(TransactionPhase::Ended { committed: false }, wall_time);
                let previous = Some(sender);
                Ok(Decision::Change(Self {
                    producer,
                    previous_producer: previous,
                    started: wall_time,
                    version,
                    ..state
                }))
            }
            // The client did not get the response.
            TransactionPhase::Ending { committed, .. } | TransactionPhase::Ended { committed }
                if !bumps_epoch && *committed == commit =>
            {
                Ok(Decision::Keep)
            }
            TransactionPhase::Ending { .. }
            | TransactionPhase::Ended { .. }
            | TransactionPhase::Empty => Err(TransactionError::InvalidTxnState.into()),
        }
    }

    /// Handles an EndTxn that still has the producer's previous epoch: the response was lost, or
    /// the transaction timed out. It succeeds only if it asks for the outcome that the transaction
    /// has.
    fn retry_end(
        &self,
        outcome: Outcome,
        unused_id: Option<ProducerId>,
        wall_time: Timestamp,
    ) -> Result<Decision, Rejection> {
        let commit = outcome == Outcome::Commit;
        match self.phase {
            TransactionPhase::Ending { committed, .. } | TransactionPhase::Ended { committed }
                if committed == commit =>
            {
                let producer = self.current_or_new_producer(unused_id)?;
                if producer == self.producer {
                    return Ok(Decision::Keep);
                }
                let state = self.with_phase(self.phase.clone(), wall_time);
                Ok(Decision::Change(Self { producer, ..state }))
            }
            TransactionPhase::Ending {
                committed: true, ..
            }
            | TransactionPhase::Ended { committed: true } => {
                Err(TransactionError::InvalidTxnState.into())
            }
            // The client can recover from this error, and not from an invalid state.
            TransactionPhase::Ending { .. }
            | TransactionPhase::Ended { .. }
            | TransactionPhase::Empty
            | TransactionPhase::Ongoing { .. } => Err(TransactionError::ProducerFenced.into()),
        }
    }

    /// Returns the state in which the coordinator aborts the open transaction under a bumped epoch,
    /// without a request of its producer. `owner` is that producer if it may continue afterwards,
    /// and `None` if it is fenced.
    pub(super) fn force_abort(&self, owner: Option<Producer>, wall_time: Timestamp) -> Self {
        let marker = self.producer.with_next_epoch();
        // Markers of transaction version 2 need a higher epoch. If the epoch is already the
        // largest, use version 1, in which partitions accept an equal one.
        let version = if marker == self.producer { 1 } else { 2 };
        let state = self.prepare_end(Outcome::Abort, marker, version, wall_time);
        Self {
            producer: marker,
            previous_producer: owner,
            ..state
        }
    }

    /// Fences every producer of this transactional id, after an unclean election has lost its
    /// latest states. Returns the new state.
    ///
    /// The lost epochs are unknown, so this takes the largest epoch. The next client then gets a
    /// new producer id. An open transaction may lack some of its partitions, so it is aborted.
    pub(super) fn fence_all(&self, wall_time: Timestamp) -> Self {
        let producer = Producer {
            epoch: ProducerEpoch(i16::MAX),
            ..self.producer
        };
        let state = match self.phase {
            // Abort, with markers of transaction version 1.
            TransactionPhase::Ongoing { .. } => {
                self.prepare_end(Outcome::Abort, producer, 1, wall_time)
            }
            // A transaction that already has an outcome keeps it.
            TransactionPhase::Ending { .. } => self.clone(),
            _ => self.with_phase(self.phase.clone(), wall_time),
        };
        Self {
            producer,
            previous_producer: None,
            ..state
        }
    }

    /// Returns a copy of this state with the transaction's first offset in each of its partitions.
    /// That offset tells it from later transactions of the same producer epoch. Only a transaction
    /// that is being committed stores them.
    pub(super) fn with_starts(&self, mut known_starts: TransactionStarts) -> Self {
        let mut state = self.clone();
        if let TransactionPhase::Ending {
            committed: true,
            partitions,
            starts,
            ..
        } = &mut state.phase
        {
            known_starts.retain(|partition, _| partitions.contains(partition));
            *starts = known_starts;
        }
        state
    }

    /// Returns the state once every partition has its marker.
    pub(super) fn complete(&self, wall_time: Timestamp) -> Self {
        let committed = matches!(
            self.phase,
            TransactionPhase::Ending {
                committed: true,
                ..
            }
        );
        self.with_phase(TransactionPhase::Ended { committed }, wall_time)
    }

    /// Returns the state in which the open transaction has its outcome, and waits for its markers.
    /// They are written under the producer id and epoch `marker`.
    fn prepare_end(
        &self,
        outcome: Outcome,
        marker: Producer,
        version: i8,
        wall_time: Timestamp,
    ) -> Self {
        let partitions = match &self.phase {
            TransactionPhase::Ongoing { partitions } => partitions.clone(),
            TransactionPhase::Empty
            | TransactionPhase::Ending { .. }
            | TransactionPhase::Ended { .. } => BTreeSet::new(),
        };
        let committed = outcome == Outcome::Commit;
        let starts = TransactionStarts::new();
        let state = self.with_phase(
            TransactionPhase::Ending {
                committed,
                marker,
                partitions,
                starts,
            },
            wall_time,
        );
        Self { version, ..state }
    }

    /// A copy of this transaction state in another phase, updated at `wall_time`. It resets
    /// `election_checksum`, with which an open transaction detects unclean elections in its
    /// partitions. A caller that adds partitions sets it again.
    fn with_phase(&self, phase: TransactionPhase, wall_time: Timestamp) -> Self {
        Self {
            producer: self.producer,
            previous_producer: self.previous_producer,
            timeout_ms: self.timeout_ms,
            phase,
            started: self.started,
            election_checksum: 0,
            updated: wall_time,
            version: self.version,
        }
    }

    /// Checks that a request has the current producer id and epoch. The largest epoch (an exhausted
    /// one) is reserved for fencing, so no client may use it.
    fn check_sender(&self, sender: Producer) -> Result<(), TransactionError> {
        if sender.id != self.producer.id {
            Err(TransactionError::InvalidProducerIdMapping)
        } else if sender != self.producer || sender.is_exhausted() {
            Err(TransactionError::ProducerFenced)
        } else {
            Ok(())
        }
    }

    /// The current producer id and epoch, for a client that repeats a request. If a timeout has
    /// exhausted the epochs, it is `unused_id`.
    fn current_or_new_producer(
        &self,
        unused_id: Option<ProducerId>,
    ) -> Result<Producer, Rejection> {
        if self.producer.is_exhausted() {
            new_producer(unused_id)
        } else {
            Ok(self.producer)
        }
    }

    /// The producer id with its next epoch, or `unused_id` if the epochs are exhausted.
    fn bumped_or_new_producer(&self, unused_id: Option<ProducerId>) -> Result<Producer, Rejection> {
        let bumped = self.producer.with_next_epoch();
        if bumped.is_exhausted() {
            new_producer(unused_id)
        } else {
            Ok(bumped)
        }
    }
}

/// The producer id `unused_id` with epoch 0. Asks the driver for an id if there is none.
fn new_producer(unused_id: Option<ProducerId>) -> Result<Producer, Rejection> {
    let id = unused_id.ok_or(Rejection::NeedsProducerId)?;
    Ok(Producer {
        id,
        epoch: ProducerEpoch(0),
    })
}
