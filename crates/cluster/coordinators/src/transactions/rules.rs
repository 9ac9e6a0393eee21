//! How requests change the state of a transactional id.
//!
//! Two kinds of clients use it. Those of version 2 get a new epoch at the end of each transaction, so a
//! request that comes late or twice names the transaction it was meant for. Older ones keep their epoch, and
//! only an init or a timeout raises it.

use super::error::TransactionError;
use super::state::{Phase, Producer, Starts, State, TopicPartition};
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

/// What an accepted request leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The state does not change. The client gets the current producer id and epoch.
    Keep,
    /// The new state. The client gets the producer id and epoch in it.
    Change(State),
    /// The new state. The client has to try again.
    Retry(State),
}

/// The first state of a transactional id. The client may know an older producer id, as ids expire.
pub(super) fn create(
    known: Option<Producer>,
    timeout_ms: i32,
    fresh: Option<ProducerId>,
    wall: Timestamp,
) -> Result<State, Rejection> {
    Ok(State {
        producer: first(fresh)?,
        previous: known,
        timeout_ms,
        phase: Phase::Empty,
        started: Timestamp::NONE,
        losses: 0,
        updated: wall,
        version: 0,
    })
}

impl State {
    /// Handles InitProducerId: a new client takes over the transactional id (`known` is `None`), or its client continues after an
    /// error. An open transaction is aborted first, and the client has to retry.
    pub(super) fn init(
        &self,
        known: Option<Producer>,
        timeout_ms: i32,
        fresh: Option<ProducerId>,
        wall: Timestamp,
    ) -> Result<Decision, Rejection> {
        let repeated = known.is_some() && known == self.previous;
        if !repeated && known.is_some_and(|known| known != self.producer) {
            return Err(TransactionError::ProducerFenced.into());
        }

        match self.phase {
            Phase::Ending { .. } => return Err(TransactionError::ConcurrentTransactions.into()),
            // Without `known`, the producer of the transaction is fenced for good.
            Phase::Ongoing { .. } => return Ok(Decision::Retry(self.aborted(known, wall))),
            Phase::Empty | Phase::Ended { .. } => {}
        }

        let producer = if repeated { self.held(fresh)? } else { self.successor(fresh)? };
        let state = self.with(Phase::Empty, wall);
        let started = Timestamp::NONE;
        Ok(Decision::Change(Self { producer, previous: known, timeout_ms, started, ..state }))
    }

    /// Adds partitions, and begins a transaction if none is open. `None`: the transaction has all of them.
    pub(super) fn add(
        &self,
        sender: Producer,
        partitions: Vec<TopicPartition>,
        version: i8,
        wall: Timestamp,
    ) -> Result<Option<Self>, TransactionError> {
        self.check_sender(sender)?;
        let (mut all, started) = match &self.phase {
            Phase::Ending { .. } => return Err(TransactionError::ConcurrentTransactions),
            Phase::Ongoing { partitions } => (partitions.clone(), self.started),
            Phase::Empty | Phase::Ended { .. } => (BTreeSet::new(), wall),
        };
        let before = all.len();
        all.extend(partitions);
        if all.len() == before {
            return Ok(None);
        }

        let state = self.with(Phase::Ongoing { partitions: all }, wall);
        Ok(Some(Self { previous: None, started, version, ..state }))
    }

    /// The partitions that are not in the sender's open transaction.
    pub(super) fn missing(
        &self,
        sender: Producer,
        mut partitions: Vec<TopicPartition>,
    ) -> Result<Vec<TopicPartition>, TransactionError> {
        self.check_sender(sender)?;
        match &self.phase {
            Phase::Ending { .. } => return Err(TransactionError::ConcurrentTransactions),
            Phase::Ongoing { partitions: all } => partitions.retain(|p| !all.contains(p)),
            Phase::Empty | Phase::Ended { .. } => {}
        }
        Ok(partitions)
    }

    /// Handles EndTxn: commits or aborts the sender's transaction. From transaction version 2, this also raises the epoch.
    pub(super) fn end(
        &self,
        sender: Producer,
        commit: bool,
        version: i8,
        fresh: Option<ProducerId>,
        wall: Timestamp,
    ) -> Result<Decision, Rejection> {
        let raises_epoch = version >= 2;
        if raises_epoch && Some(sender) == self.previous {
            return self.end_again(commit, fresh, wall);
        }

        self.check_sender(sender)?;
        match &self.phase {
            Phase::Ongoing { .. } if raises_epoch => {
                let producer = self.successor(fresh)?;
                let state = self.ending(commit, sender.raised(), version, wall);
                Ok(Decision::Change(Self { producer, previous: Some(sender), ..state }))
            }
            Phase::Ongoing { .. } => {
                Ok(Decision::Change(self.ending(commit, sender, version, wall)))
            }
            // The client has begun its next transaction, and no partition of it was added yet.
            Phase::Ending { .. } if raises_epoch => {
                Err(TransactionError::ConcurrentTransactions.into())
            }
            // Records may be under way that would begin the transaction. The new epoch fences them.
            Phase::Empty | Phase::Ended { .. } if raises_epoch && !commit => {
                let producer = self.successor(fresh)?;
                let state = self.with(Phase::Ended { committed: false }, wall);
                let previous = Some(sender);
                Ok(Decision::Change(Self { producer, previous, started: wall, version, ..state }))
            }
            // The client did not get the answer.
            Phase::Ending { committed, .. } | Phase::Ended { committed }
                if !raises_epoch && *committed == commit =>
            {
                Ok(Decision::Keep)
            }
            Phase::Ending { .. } | Phase::Ended { .. } | Phase::Empty => {
                Err(TransactionError::InvalidTxnState.into())
            }
        }
    }

    /// The producer ends a transaction that is being ended or is over: the answer was lost, or the transaction
    /// timed out.
    fn end_again(
        &self,
        commit: bool,
        fresh: Option<ProducerId>,
        wall: Timestamp,
    ) -> Result<Decision, Rejection> {
        match self.phase {
            Phase::Ending { committed, .. } | Phase::Ended { committed } if committed == commit => {
                let producer = self.held(fresh)?;
                if producer == self.producer {
                    return Ok(Decision::Keep);
                }
                let state = self.with(self.phase.clone(), wall);
                Ok(Decision::Change(Self { producer, ..state }))
            }
            Phase::Ending { committed: true, .. } | Phase::Ended { committed: true } => {
                Err(TransactionError::InvalidTxnState.into())
            }
            // The client can recover from this error, and not from an invalid state.
            Phase::Ending { .. } | Phase::Ended { .. } | Phase::Empty | Phase::Ongoing { .. } => {
                Err(TransactionError::ProducerFenced.into())
            }
        }
    }

    /// Aborts the open transaction without a request of its producer. `owner` is the producer if it may go on.
    pub(super) fn aborted(&self, owner: Option<Producer>, wall: Timestamp) -> Self {
        let marker = self.producer.raised();
        // Kafka may leave a transaction with the largest epoch. Partitions take an equal one in version 1.
        let version = if marker == self.producer { 1 } else { 2 };
        let state = self.ending(false, marker, version, wall);
        Self { producer: marker, previous: owner, ..state }
    }

    /// Returns the state to continue with after a recovery has lost later states. Their epochs are unknown, so this takes the
    /// largest epoch: every client is fenced, and the next one gets a new producer id. An open transaction may lack partitions,
    /// and is aborted.
    pub(super) fn fenced(&self, wall: Timestamp) -> Self {
        let producer = Producer { epoch: ProducerEpoch(i16::MAX), ..self.producer };
        let state = match self.phase {
            Phase::Ongoing { .. } => self.ending(false, producer, 1, wall),
            // A transaction that already has an outcome keeps it.
            Phase::Ending { .. } => self.clone(),
            _ => self.with(self.phase.clone(), wall),
        };
        Self { producer, previous: None, ..state }
    }

    /// A copy of this state that also knows where the transaction that it commits starts in each partition.
    pub(super) fn with_starts(&self, mut known: Starts) -> Self {
        let mut state = self.clone();
        if let Phase::Ending { committed: true, partitions, starts, .. } = &mut state.phase {
            known.retain(|partition, _| partitions.contains(partition));
            *starts = known;
        }
        state
    }

    /// Returns the state once every partition has its marker.
    pub(super) fn complete(&self, wall: Timestamp) -> Self {
        let committed = matches!(self.phase, Phase::Ending { committed: true, .. });
        self.with(Phase::Ended { committed }, wall)
    }

    /// Gives the open transaction its outcome.
    fn ending(&self, committed: bool, marker: Producer, version: i8, wall: Timestamp) -> Self {
        let partitions = match &self.phase {
            Phase::Ongoing { partitions } => partitions.clone(),
            Phase::Empty | Phase::Ending { .. } | Phase::Ended { .. } => BTreeSet::new(),
        };
        let starts = Starts::new();
        let state = self.with(Phase::Ending { committed, marker, partitions, starts }, wall);
        Self { version, ..state }
    }

    /// The state in another phase.
    fn with(&self, phase: Phase, wall: Timestamp) -> Self {
        Self {
            producer: self.producer,
            previous: self.previous,
            timeout_ms: self.timeout_ms,
            phase,
            started: self.started,
            losses: 0,
            updated: wall,
            version: self.version,
        }
    }

    fn check_sender(&self, sender: Producer) -> Result<(), TransactionError> {
        if sender.id != self.producer.id {
            Err(TransactionError::InvalidProducerIdMapping)
        } else if sender != self.producer || sender.is_exhausted() {
            Err(TransactionError::ProducerFenced)
        } else {
            Ok(())
        }
    }

    /// The current producer id and epoch, for a client that repeats a request. If a timeout has exhausted the epochs, it is the
    /// `fresh` id.
    fn held(&self, fresh: Option<ProducerId>) -> Result<Producer, Rejection> {
        if self.producer.is_exhausted() { first(fresh) } else { Ok(self.producer) }
    }

    /// The producer id with its next epoch, or the `fresh` id if the epochs are exhausted.
    fn successor(&self, fresh: Option<ProducerId>) -> Result<Producer, Rejection> {
        let raised = self.producer.raised();
        if raised.is_exhausted() { first(fresh) } else { Ok(raised) }
    }
}

/// The unused producer id `fresh` with epoch 0. Asks the driver for an id if there is none.
fn first(fresh: Option<ProducerId>) -> Result<Producer, Rejection> {
    let id = fresh.ok_or(Rejection::NeedsProducerId)?;
    Ok(Producer { id, epoch: ProducerEpoch(0) })
}
