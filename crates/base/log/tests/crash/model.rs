//! The model of a partition: what it must contain.

use std::collections::BTreeMap;

use records::{LeaderEpoch, Offset, Timestamp};

/// The part that a batch has in a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// None.
    #[default]
    Plain,
    /// It belongs to one.
    Transactional,
    /// It is the marker that commits one.
    Commit,
    /// It is the marker that aborts one.
    Abort,
}

/// A batch as it was appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base: Offset,
    /// How many offsets the batch takes. Compaction may have removed records from a copied batch.
    pub span: i32,
    /// The offset of each record, relative to the base offset.
    pub deltas: Vec<i32>,
    pub values: Vec<String>,
    pub timestamps: Vec<Timestamp>,
    pub epoch: LeaderEpoch,
    pub producer: Option<Sequenced>,
    pub kind: Kind,
}

/// A transaction: its producer, its first offset, and its marker with the offset of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub producer: i64,
    pub first: Offset,
    pub end: Option<(Offset, Kind)>,
}

/// The producer, its epoch and the sequence number of the first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequenced {
    pub id: i64,
    pub epoch: i16,
    pub sequence: i32,
}

impl Appended {
    pub fn next(&self) -> Offset {
        self.base.plus(i64::from(self.span))
    }

    pub fn is_marker(&self) -> bool {
        matches!(self.kind, Kind::Commit | Kind::Abort)
    }

    /// The batch as the producer sent it, before compaction.
    pub fn whole(&self) -> Appended {
        let mut whole = Appended {
            deltas: (0..self.span).collect(),
            ..self.clone()
        };
        whole.values = vec!["gone".to_owned(); whole.deltas.len()];
        whole.timestamps = vec![Timestamp(1); whole.deltas.len()];
        for (at, delta) in self.deltas.iter().enumerate() {
            let to = usize::try_from(*delta).unwrap();
            whole.values[to].clone_from(&self.values[at]);
            whole.timestamps[to] = self.timestamps[at];
        }
        whole
    }
}

/// What a client knows about a partition.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// All batches that were ever written, including deleted ones.
    pub history: Vec<Appended>,
    /// Batches that were truncated. Only damage may bring them back.
    pub gone: Vec<Appended>,
    /// Batches whose append failed because the machine stopped. The first ones may be in the log.
    pub uncertain: Vec<Appended>,
    /// Where the log began when it was created or restarted at another offset.
    pub origin: Offset,
    /// Everything before this offset was acknowledged.
    pub acknowledged: Offset,
    /// The bounds between which the log start must be.
    pub log_start_min: Offset,
    pub log_start_max: Offset,
    /// The highest log start that was requested and refused.
    pub log_start_refused: Offset,
    pub epoch: LeaderEpoch,
}

impl Model {
    pub fn end(&self) -> Offset {
        self.history.last().map_or(self.origin, Appended::next)
    }

    /// Removes the batches that end after `end`.
    pub fn truncate(&mut self, end: Offset) {
        let cut = self.history.extract_if(.., |batch| batch.next() > end);
        self.gone.extend(cut);
        self.acknowledged = self.acknowledged.min(self.end());
    }

    /// The end of the last batch that ends at or before `offset`.
    pub fn end_before(&self, offset: Offset) -> Offset {
        let batch = self
            .history
            .iter()
            .rev()
            .find(|batch| batch.next() <= offset);
        batch.map_or(self.origin, Appended::next)
    }

    /// Removes everything. The log continues at `start`.
    pub fn restart(&mut self, start: Offset) {
        self.gone.append(&mut self.history);
        self.uncertain.clear();
        self.origin = start;
        self.acknowledged = start;
        self.log_start_min = start;
        self.log_start_max = start;
        self.log_start_refused = start;
    }

    /// All transactions, in the order in which they ended.
    pub fn transactions(&self) -> Vec<Transaction> {
        let mut open = BTreeMap::new();
        let mut all = Vec::new();
        for batch in &self.history {
            let Some(by) = batch.producer else { continue };
            match batch.kind {
                Kind::Plain => {}
                Kind::Transactional => {
                    open.entry(by.id).or_insert(batch.base);
                }
                Kind::Commit | Kind::Abort => {
                    let end = Some((batch.base, batch.kind));
                    let first = open.remove(&by.id);
                    all.extend(first.map(|first| Transaction {
                        producer: by.id,
                        first,
                        end,
                    }));
                }
            }
        }

        let left = open.into_iter();
        all.extend(left.map(|(producer, first)| Transaction {
            producer,
            first,
            end: None,
        }));
        all
    }

    /// Where readers of committed records have to stop.
    pub fn last_stable(&self, high_watermark: Offset, log_start: Offset) -> Offset {
        let is_unstable = |transaction: &Transaction| {
            transaction
                .end
                .is_none_or(|(marker, _)| marker >= high_watermark)
        };
        let unstable = self.transactions().into_iter().filter(is_unstable);
        let first = unstable.map(|transaction| transaction.first).min();
        first.map_or(high_watermark, |first| {
            first.max(log_start).min(high_watermark)
        })
    }

    pub fn of_producer(&self, id: i64) -> impl DoubleEndedIterator<Item = &Appended> {
        self.history
            .iter()
            .filter(move |batch| batch.producer.is_some_and(|by| by.id == id))
    }
}
