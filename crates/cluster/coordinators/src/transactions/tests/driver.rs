//! A driver that commits at once and writes markers when told to, for tests of single rules.

use super::{Producer, TopicPartition, load, partition};
use crate::transactions::{
    AddPartitionsRequest, EndRequest, InitRequest, ListRequest, MarkerWrite, MarkersWritten,
    TransactionConfig, TransactionDescription, TransactionEffects, TransactionError,
    TransactionList, TransactionReply, TransactionRequest, TransactionShard, TransactionStart,
    TransactionStarts,
};
use crate::{CoordinatorRecord, RequestToken};
use records::{ProducerId, Timestamp};
use std::time::Duration;

/// The time of day at the start.
pub(super) const START: Timestamp = Timestamp(1_700_000_000_000);

pub(super) type Answer = Result<Producer, TransactionError>;

pub(super) struct Driver {
    pub(super) config: TransactionConfig,
    pub(super) shard: TransactionShard,
    pub(super) log: Vec<CoordinatorRecord>,
    /// Transactions whose markers are not written.
    pub(super) endings: Vec<MarkerWrite>,
    pub(super) now: Duration,
    /// The last producer id that was given out.
    pub(super) ids: i64,
}

impl Default for Driver {
    fn default() -> Self {
        Self::new(TransactionConfig::default(), Vec::new())
    }
}

impl Driver {
    pub(super) fn new(config: TransactionConfig, log: Vec<CoordinatorRecord>) -> Self {
        let shard = load(&config, &log, Duration::ZERO);
        Self {
            config,
            shard,
            log,
            endings: Vec::new(),
            now: Duration::ZERO,
            ids: 0,
        }
    }

    pub(super) fn wall(&self) -> Timestamp {
        START.plus_ms(i64::try_from(self.now.as_millis()).unwrap())
    }

    fn take(&mut self, effects: TransactionEffects) -> Vec<(RequestToken, TransactionReply)> {
        self.log.extend(effects.records);
        self.endings.extend(effects.marker_writes);
        effects.replies
    }

    pub(super) fn handle(&mut self, request: TransactionRequest) -> TransactionReply {
        let effects = self
            .shard
            .handle(self.now, self.wall(), RequestToken(7), request);
        let mut replies = self.take(effects);
        assert_eq!((replies.len(), replies[0].0), (1, RequestToken(7)));
        replies.remove(0).1
    }

    /// Handles a request that may need an unused producer id, and gets one if so.
    fn handle_with_id(
        &mut self,
        request: impl Fn(Option<ProducerId>) -> TransactionRequest,
    ) -> TransactionReply {
        let before = self.log.len();
        let reply = self.handle(request(None));
        if reply != TransactionReply::NeedsProducerId {
            return reply;
        }
        assert_eq!(self.log.len(), before, "nothing has changed yet");
        self.ids += 1;
        self.handle(request(Some(ProducerId(self.ids))))
    }

    pub(super) fn init_with(
        &mut self,
        transactional_id: &str,
        timeout_ms: i32,
        known: Option<Producer>,
    ) -> Answer {
        let reply = self.handle_with_id(|fresh| {
            TransactionRequest::Init(InitRequest {
                transactional_id: transactional_id.to_owned(),
                timeout_ms,
                current_producer: known,
                unused_producer_id: fresh,
            })
        });
        let TransactionReply::Init(answer) = reply else {
            panic!("{reply:?}")
        };
        answer
    }

    pub(super) fn init(&mut self, known: Option<Producer>) -> Answer {
        self.init_with("x", 10_000, known)
    }

    fn ask(
        &mut self,
        producer: Producer,
        partitions: &[i32],
        version: i8,
        verify_only: bool,
    ) -> Result<Vec<TopicPartition>, TransactionError> {
        let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
            transactional_id: "x".to_owned(),
            producer,
            partitions: partitions.iter().copied().map(partition).collect(),
            version,
            verify_only,
            unclean_elections: Vec::new(),
        });
        let reply = self.handle(request);
        let TransactionReply::AddPartitions(answer) = reply else {
            panic!("{reply:?}")
        };
        answer
    }

    pub(super) fn add(
        &mut self,
        producer: Producer,
        partitions: &[i32],
        version: i8,
    ) -> Result<(), TransactionError> {
        self.ask(producer, partitions, version, false)
            .map(|missing| assert_eq!(missing, []))
    }

    /// The partitions that are not in the transaction.
    pub(super) fn verify(
        &mut self,
        producer: Producer,
        partitions: &[i32],
    ) -> Result<Vec<i32>, TransactionError> {
        let missing = self.ask(producer, partitions, 0, true)?;
        Ok(missing.into_iter().map(|(_, number)| number).collect())
    }

    pub(super) fn end(&mut self, producer: Producer, commit: bool, version: i8) -> Answer {
        // The first record in partition 0 is the only one.
        let start = TransactionStart {
            offset: records::Offset(7),
            epoch: Some(records::LeaderEpoch(3)),
        };
        let starts = TransactionStarts::from_iter((version < 2).then_some((partition(0), start)));
        let reply = self.handle_with_id(|fresh| {
            TransactionRequest::End(EndRequest {
                transactional_id: "x".to_owned(),
                producer,
                commit,
                version,
                starts: starts.clone(),
                checked_transaction: None,
                unused_producer_id: fresh,
            })
        });
        let TransactionReply::End(answer) = reply else {
            panic!("{reply:?}")
        };
        answer
    }

    pub(super) fn report(&mut self, ending: &MarkerWrite, partitions: Vec<TopicPartition>) {
        let reply = self.handle(TransactionRequest::MarkersWritten(MarkersWritten {
            transactional_id: ending.transactional_id.clone(),
            write_sequence: ending.sequence,
            partitions,
        }));
        assert_eq!(reply, TransactionReply::MarkersWritten);
    }

    /// Writes the markers of the only transaction that is being ended. Returns its producer,
    /// outcome and version.
    pub(super) fn mark(&mut self) -> (Producer, bool, i8) {
        assert_eq!(self.endings.len(), 1, "{:?}", self.endings);
        let ending = self.endings.remove(0);
        self.report(&ending, ending.partitions.clone());
        let producer = Producer {
            id: ending.producer_id,
            epoch: ending.epoch,
        };
        (producer, ending.committed, ending.version)
    }

    pub(super) fn wait(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while let Some(at) = self.shard.next_deadline().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            let effects = self.shard.tick(self.now, self.wall());
            assert_eq!(self.take(effects), []);
        }
        self.now = until;
    }

    /// Another shard is loaded from the log, after some time.
    pub(super) fn restart(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.endings.clear();
        self.shard = load(&self.config, &self.log, self.now);
    }

    pub(super) fn describe(&mut self) -> Result<TransactionDescription, TransactionError> {
        let transactional_id = "x".to_owned();
        let reply = self.handle(TransactionRequest::Describe { transactional_id });
        let TransactionReply::Describe(answer) = reply else {
            panic!("{reply:?}")
        };
        answer
    }

    pub(super) fn state(&mut self) -> &'static str {
        self.describe()
            .map_or("none", |description| description.state.as_str())
    }

    pub(super) fn list(&mut self, request: ListRequest) -> TransactionList {
        let reply = self.handle(TransactionRequest::List(request));
        let TransactionReply::List(Ok(list)) = reply else {
            panic!("{reply:?}")
        };
        list
    }
}
