//! A simple model of partitions: what their logs check of a transactional batch and of an end
//! marker.

use crate::transactions::state::Producer;
use crate::transactions::{MarkerWrite, TopicPartition};
use records::{ProducerEpoch, ProducerId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a transaction, which only the test knows.
pub(super) type Ghost = usize;

/// What a partition knows of a producer id.
#[derive(Clone, Copy, Debug)]
struct Tail {
    epoch: ProducerEpoch,
    open: Option<Ghost>,
    /// A verification from before the last marker is void.
    markers: u64,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    producers: BTreeMap<ProducerId, Tail>,
    /// The numbers of all batches.
    batches: BTreeSet<u64>,
}

/// What a partition does with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Append,
    /// Ask the coordinator first, and append with this verification.
    Ask(u64),
    Duplicate,
    Refuse,
}

impl Partition {
    fn tail(&self, id: ProducerId) -> Tail {
        let new = Tail {
            epoch: ProducerEpoch::NONE,
            open: None,
            markers: 0,
        };
        self.producers.get(&id).copied().unwrap_or(new)
    }

    pub(super) fn check(&self, producer: Producer, batch: u64) -> Check {
        let tail = self.tail(producer.id);
        if producer.epoch < tail.epoch {
            Check::Refuse
        } else if self.batches.contains(&batch) {
            Check::Duplicate
        } else if tail.open.is_some() && tail.epoch == producer.epoch {
            Check::Append
        } else {
            Check::Ask(tail.markers)
        }
    }

    /// Appends a batch. The verification is `None` if its transaction was open. Returns whether it
    /// was taken.
    pub(super) fn append(
        &mut self,
        producer: Producer,
        ghost: Ghost,
        batch: u64,
        verification: Option<u64>,
    ) -> bool {
        let tail = self.tail(producer.id);
        if producer.epoch < tail.epoch || verification.is_some_and(|v| v != tail.markers) {
            return false;
        }
        if let Some(open) = tail.open {
            assert_eq!(open, ghost, "{producer:?}: two transactions are one");
            assert_eq!(tail.epoch, producer.epoch, "a transaction with two epochs");
        }

        let tail = Tail {
            epoch: producer.epoch,
            open: Some(ghost),
            ..tail
        };
        self.producers.insert(producer.id, tail);
        self.batches.insert(batch);
        true
    }

    /// Writes an end marker. Returns the transaction that it ends.
    pub(super) fn mark(&mut self, ending: &MarkerWrite) -> Option<Ghost> {
        let tail = self.tail(ending.producer_id);
        let stale = if ending.version >= 2 && tail.open.is_some() {
            ending.epoch <= tail.epoch
        } else {
            ending.epoch < tail.epoch
        };
        if stale {
            return None;
        }

        let after = Tail {
            epoch: ending.epoch,
            open: None,
            markers: tail.markers + 1,
        };
        self.producers.insert(ending.producer_id, after);
        tail.open
    }

    pub(super) fn open(&self) -> Vec<Ghost> {
        self.producers
            .values()
            .filter_map(|tail| tail.open)
            .collect()
    }
}

/// The place of a partition in the model.
pub(super) fn place(partition: &TopicPartition) -> usize {
    usize::try_from(partition.1).unwrap()
}

/// All transactions, and what became of them.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    transactions: Vec<Transaction>,
    /// The transaction of each producer id and epoch, of clients of version 2.
    names: BTreeMap<Producer, Ghost>,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Its client has asked for a commit.
    commit_asked: bool,
    /// What the coordinator told its client.
    told: Option<bool>,
    /// Partitions with its records.
    written: BTreeSet<usize>,
    /// The outcome in each partition.
    outcomes: BTreeMap<usize, bool>,
}

impl Ledger {
    pub(super) fn begin(&mut self) -> Ghost {
        self.transactions.push(Transaction::default());
        self.transactions.len() - 1
    }

    pub(super) fn named(&mut self, producer: Producer, ghost: Ghost) {
        let first = *self.names.entry(producer).or_insert(ghost);
        assert_eq!(first, ghost, "{producer:?} names two transactions");
    }

    pub(super) fn written(&mut self, ghost: Ghost, partition: usize) {
        let transaction = &mut self.transactions[ghost];
        let over = transaction.outcomes.contains_key(&partition);
        assert!(
            !over,
            "transaction {ghost} goes on in {partition} after its marker"
        );
        transaction.written.insert(partition);
    }

    pub(super) fn commit_asked(&mut self, ghost: Ghost) {
        self.transactions[ghost].commit_asked = true;
    }

    pub(super) fn told(&mut self, ghost: Ghost, committed: bool) {
        self.transactions[ghost].told = Some(committed);
        self.check(ghost);
    }

    pub(super) fn ended(&mut self, ghost: Ghost, partition: usize, committed: bool) {
        let earlier = self.transactions[ghost]
            .outcomes
            .insert(partition, committed);
        assert_eq!(
            earlier, None,
            "transaction {ghost} is ended twice in {partition}"
        );
        self.check(ghost);
    }

    fn check(&self, ghost: Ghost) {
        let transaction = &self.transactions[ghost];
        let mut all = transaction
            .outcomes
            .values()
            .copied()
            .chain(transaction.told);
        let Some(committed) = all.next() else { return };
        assert!(
            all.all(|outcome| outcome == committed),
            "{ghost} is torn: {transaction:?}"
        );
        assert!(
            !committed || transaction.commit_asked,
            "{ghost}: nobody has committed it"
        );
    }

    /// Every partition of every transaction has its outcome.
    pub(super) fn check_all_ended(&self) {
        for (ghost, transaction) in self.transactions.iter().enumerate() {
            let ended = transaction.outcomes.keys().copied().collect();
            assert_eq!(
                transaction.written, ended,
                "{ghost} has not ended: {transaction:?}"
            );
        }
    }

    /// The number of transactions with records that were committed, and that were aborted.
    pub(super) fn counts(&self) -> (usize, usize) {
        let ended = |committed| {
            self.transactions
                .iter()
                .filter(|t| t.outcomes.values().next() == Some(&committed))
                .count()
        };
        (ended(true), ended(false))
    }
}
