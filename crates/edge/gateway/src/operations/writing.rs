//! Appends records. Each operation ends when all in-sync replicas have them.

use std::time::Duration;

use broker::access::{Action, Hash, QuotaKind, Secret};
use broker::{
    AlterRefusal, AlterRequest, ConfigResource, RequestedChange, RequestedEdit, TopicImage,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use records::{ProducerEpoch, ProducerId};
use wire::{ApiKey, ErrorCode};

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::limits::{REPLICAS_WAIT, RETRY_WAIT};
use crate::recoveries::Appended;
use crate::request::Request;
use crate::router::Patience;
use crate::stored::Response;

/// Partitions that one operation writes at a time.
const PARALLEL_MAX: usize = 8;

/// Whether consumers see a message at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hiding {
    /// They do.
    None,
    /// It has a header with the time of its delivery.
    Delayed,
    /// It waits for the end of its transaction.
    Half {
        /// The time until its producer is asked.
        check_after_ms: i64,
    },
}

/// Makes a caller's own repetition of a request safe, at any node.
///
/// The key becomes a producer id and the content a sequence number. So each partition knows a repeated batch by itself.
pub struct IdempotencyKey {
    key: Secret,
    content: u32,
}

impl IdempotencyKey {
    /// The same bytes for every repetition, to choose a partition.
    #[must_use]
    pub fn seed(&self) -> &[u8] {
        self.key.expose()
    }

    fn stamp(&self, batch: &[u8], number: usize) -> Result<Bytes> {
        let digest = Hash::Sha256.sign(&self.key, &number.to_be_bytes());
        let id = ProducerId::of_key(digest.expose().first_chunk().copied().unwrap_or_default());
        let sequence = (self.content >> 2).cast_signed();
        records::batch::with_producer(batch, id, ProducerEpoch(0), sequence)
            .map_err(|it| Kind::Invalid.because(it))
    }
}

impl Agent {
    /// `content` is a checksum of the request. Other callers can use the same key.
    #[must_use]
    pub fn idempotency_key(&self, key: &[u8], content: u32) -> IdempotencyKey {
        IdempotencyKey {
            key: Hash::Sha256.sign(&Secret::new(self.caller().principal()), key),
            content,
        }
    }

    /// Appends a batch, and returns its first offset. A half message has a batch of its own.
    #[env::boxed]
    pub async fn send(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        hiding: Hiding,
        within: Duration,
    ) -> Result<i64> {
        self.require_change(Action::Write, &topic.name)?;
        let gateway = &self.gateway;
        let patience = self.gateway.router.within(within);
        self.throttle(QuotaKind::Produce, within).await?;
        self.charge(QuotaKind::Produce, batch.len());
        if hiding != Hiding::None && !gateway.wait_for_config(topic.id).await?.delivery_delay {
            Box::pin(self.allow_hidden_records(topic)).await?;
        }
        let Hiding::Half { check_after_ms } = hiding else {
            let is_delayed = hiding == Hiding::Delayed;
            return Ok(gateway
                .remote()
                .producer
                .append((topic, partition), batch, is_delayed, patience)
                .await?
                .offset);
        };
        // A transaction that nobody resolves ends there.
        let unresolved =
            gateway.config().dead_letter_topic_of(&[messages::UNRESOLVED, &topic.name].concat());
        self.require_not_denied(Action::Write, &unresolved)?;

        let place = (topic.name.clone(), partition);
        let first = Request::Prepare { place: place.clone(), batch: batch.clone(), check_after_ms };
        let again = match gateway.image().is_upgraded() {
            true => Request::PrepareAgain { place: place.clone(), batch, check_after_ms },
            false => first.clone(),
        };
        Ok(Box::pin(gateway.router.at_leader_then(&place, &first, &again, patience)).await?.offset)
    }

    /// Appends batches to several partitions, and returns the outcome of each batch. Those of one partition keep
    /// their order, and none is sent after one has failed.
    #[env::boxed]
    pub async fn append(
        &self,
        topic: &TopicImage,
        partitions: Vec<(i32, Vec<Bytes>)>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Vec<Vec<Result<Response>>>> {
        self.require_change(Action::Write, &topic.name)?;
        self.pay(QuotaKind::Produce, partitions.iter().flat_map(|it| &it.1).map(Bytes::len).sum())
            .await;
        // Nodes of release 4ae1dc5 do not know the task.
        let key = key.filter(|_| self.gateway.image().is_upgraded());
        let node = self.gateway.remote().node();
        let in_order = |(partition, batches): (i32, Vec<Bytes>)| async move {
            let mut outcomes: Vec<Result<Response>> = Vec::new();
            let mut appends = Vec::new();
            for (number, batch) in batches.into_iter().enumerate() {
                let outcome = match outcomes.last() {
                    Some(Err(error)) => Err(error.clone()),
                    _ => {
                        counted(Box::pin(self.append_one(
                            topic,
                            partition,
                            batch,
                            key.zip(Some(number)),
                        )))
                        .await
                    }
                };
                outcomes.push(outcome);
                appends.push(Appended::now(node, topic.id, partition));
            }
            (outcomes, appends)
        };
        let all: Vec<_> = partitions.into_iter().map(in_order).collect();
        let ended: Vec<_> = stream::iter(all).buffered(PARALLEL_MAX).collect().await;

        let mut confirmed = Vec::with_capacity(ended.len());
        for (mut outcomes, appends) in ended {
            for (outcome, appended) in outcomes.iter_mut().zip(appends) {
                if let Err(error) = appended.confirm(node) {
                    *outcome = Err(error);
                }
            }
            confirmed.push(outcomes);
        }
        Ok(confirmed)
    }

    pub(crate) async fn append_one(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        key: Option<(&IdempotencyKey, usize)>,
    ) -> Result<Response> {
        let router = &self.gateway.router;
        let retries_until = router.now() + RETRY_WAIT;
        let patience =
            Patience { until: retries_until.max(router.now() + REPLICAS_WAIT), retries_until };
        let Some((key, number)) = key else {
            return self
                .gateway
                .remote()
                .producer
                .append((topic, partition), batch, false, patience)
                .await;
        };
        self.append_keyed((topic, partition), batch, key, number, patience).await
    }

    /// Appends a batch once for its key. It checks no permission, so it is only for the drivers of protocols.
    #[env::boxed]
    pub async fn append_keyed(
        &self,
        (topic, partition): (&TopicImage, i32),
        batch: Bytes,
        key: &IdempotencyKey,
        number: usize,
        patience: Patience,
    ) -> Result<Response> {
        let router = &self.gateway.router;
        let place = (topic.name.clone(), partition);
        let task = Request::Store {
            place: place.clone(),
            topic: topic.id,
            batch: key.stamp(&batch, number)?,
            is_delayed: false,
        };

        router.at_leader(&place, &task, patience).await.map_err(|error| match error.kind {
            Kind::OutOfSequence => {
                Kind::Conflict.because("The idempotency key was used for another request.")
            }
            _ => error,
        })
    }

    /// Switches `delivery.delay` on, if the caller could also do that by hand.
    async fn allow_hidden_records(&self, topic: &TopicImage) -> Result<()> {
        let need = |why: &str| {
            format!(
                "delayed and transactional messages need delivery.delay=true on the topic: {why}"
            )
        };
        self.require_change(Action::AlterConfigs, &topic.name)
            .map_err(|it| it.kind.because(need(&it.message)))?;

        let config = self.gateway.wait_for_config(topic.id).await?;
        Kind::Conflict.unless(!config.log.cleanup.compact, need("it is compacted"))?;
        let edit = ("delivery.delay".to_owned(), RequestedEdit::Set("true".to_owned()));
        let resource = ConfigResource::Topic(topic.name.to_string());
        let request = AlterRequest { resource, change: RequestedChange::Incremental(vec![edit]) };

        match self.gateway.broker.settings().alter_configs(vec![request], false).await.pop() {
            Some(Err(AlterRefusal::Unavailable(error))) => Err(error.into()),
            Some(Err(refusal)) => Err(Kind::Conflict.because(need(&refusal.to_string()))),
            _ => self.audit("IncrementalAlterConfigs", &topic.name, Ok(())),
        }
    }
}

/// The metrics show the append of a batch as a Produce request.
async fn counted(append: impl Future<Output = Result<Response>>) -> Result<Response> {
    let _stopwatch = monitor::requests::begin(ApiKey::Produce);
    append.await.inspect_err(|error| {
        let code = match error.kind {
            Kind::BadTime => ErrorCode::InvalidTimestamp,
            Kind::Invalid => ErrorCode::InvalidRecord,
            Kind::TooLarge => ErrorCode::MessageTooLarge,
            Kind::Conflict => ErrorCode::OutOfOrderSequenceNumber,
            Kind::TimedOut => ErrorCode::RequestTimedOut,
            _ => ErrorCode::LeaderNotAvailable,
        };
        monitor::requests::count_error(ApiKey::Produce, code.number());
    })
}
