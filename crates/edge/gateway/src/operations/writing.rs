//! Appends records. Each operation ends when all in-sync replicas have them.

use std::time::Duration;

use broker::access::{Action, QuotaKind};
use broker::{AlterRequest, ConfigResource, RequestedChange, RequestedEdit, TopicImage};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use wire::{ApiKey, ErrorCode};

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::idempotency::{FindBatches, IdempotencyKey};
use crate::limits::{REPLICAS_WAIT, RETRY_WAIT};
use crate::recoveries::RecoveryCheck;
use crate::request::Request;
use crate::router::RequestDeadlines;
use crate::stored::Response;

/// Partitions that one operation writes at a time.
const PARALLEL_MAX: usize = 8;

/// Whether consumers see a message at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferral {
    /// Consumers see the message at once.
    None,
    /// The message has a header with the time of its delivery.
    Delayed,
    /// The message waits for the end of its transaction.
    Half {
        /// The time until the broker asks the producer for the transaction's outcome.
        check_after_ms: i64,
    },
}

impl Agent {
    /// The caller's key for a request. `content` is a checksum of the request.
    #[must_use]
    pub fn idempotency_key(&self, key: &[u8], content: u32) -> IdempotencyKey {
        IdempotencyKey::new(self.caller().principal(), key, content)
    }

    /// The number of records in each batch that earlier attempts with `key` have stored in a partition.
    #[env::boxed]
    pub async fn stored_batches(
        &self,
        topic: &TopicImage,
        partition: i32,
        key: &IdempotencyKey,
    ) -> Result<Vec<usize>> {
        self.require_change(Action::Write, &topic.name)?;
        let request = FindBatches { partition: (topic.name.clone(), partition), key: key.clone() };
        let router = &self.gateway.router;
        router.at_leader(&request.partition, &request, router.within(REPLICAS_WAIT)).await
    }

    /// Appends a batch, and returns its first offset. A half message has a batch of its own.
    #[env::boxed]
    pub async fn send(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        hiding: Deferral,
        within: Duration,
    ) -> Result<i64> {
        self.require_change(Action::Write, &topic.name)?;
        let gateway = &self.gateway;
        let deadlines = self.gateway.router.within(within);
        self.throttle(QuotaKind::Produce, within).await?;
        self.charge(QuotaKind::Produce, batch.len());

        if hiding != Deferral::None && !gateway.wait_for_config(topic.id).await?.delivery_delay {
            Box::pin(self.allow_hidden_records(topic)).await?;
        }

        let owner = self.sender().filter(|_| hiding != Deferral::None).map(messages::owner_of);
        let batch = self.without_false_claims(batch, owner.as_deref())?;

        let Deferral::Half { check_after_ms } = hiding else {
            let is_delayed = hiding == Deferral::Delayed;
            let batch = if is_delayed { self.with_author(batch)? } else { batch };
            let producer = &gateway.remote().producer;
            let stored = producer.append((topic, partition), batch, is_delayed, deadlines).await?;
            return Ok(stored.offset);
        };

        // A half message that nobody resolves ends in this dead-letter topic.
        let unresolved =
            gateway.config().dead_letter_topic_of(&[messages::UNRESOLVED, &topic.name].concat());
        self.require_not_denied(Action::Write, &unresolved)?;

        let place = (topic.name.clone(), partition);
        let first = Request::Prepare { place: place.clone(), batch: batch.clone(), check_after_ms };
        let retry = Request::PrepareAgain { place: place.clone(), batch, check_after_ms };
        let prepared =
            Box::pin(gateway.router.at_leader_then(&place, &first, &retry, deadlines)).await?;
        Ok(prepared.offset)
    }

    /// Appends batches to several partitions, and returns the outcome of each batch. The batches of one partition keep
    /// their order, and none is sent after one has failed.
    #[env::boxed]
    pub async fn append(
        &self,
        topic: &TopicImage,
        partitions: Vec<(i32, Vec<Bytes>)>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Vec<Vec<Result<Response>>>> {
        self.require_change(Action::Write, &topic.name)?;
        let bytes = partitions.iter().flat_map(|(_, batches)| batches).map(Bytes::len).sum();
        self.pay(QuotaKind::Produce, bytes).await;

        let node = self.gateway.remote().node();
        let append_in_order = |partition: i32, batches: Vec<Bytes>| async move {
            let mut outcomes: Vec<Result<Response>> = Vec::new();
            let mut appends = Vec::new();
            for (number, batch) in batches.into_iter().enumerate() {
                let outcome = if let Some(Err(error)) = outcomes.last() {
                    Err(error.clone())
                } else {
                    let key = key.map(|key| (key, number));
                    counted(Box::pin(self.append_one(topic, partition, batch, key))).await
                };
                outcomes.push(outcome);
                appends.push(RecoveryCheck::now(node, topic.id, partition));
            }
            (outcomes, appends)
        };
        let per_partition: Vec<_> = partitions
            .into_iter()
            .map(|(partition, batches)| append_in_order(partition, batches))
            .collect();
        let ended: Vec<_> = stream::iter(per_partition).buffered(PARALLEL_MAX).collect().await;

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

    /// Checks the stamps of a batch and appends it, without checking a permission. An idempotency
    /// key comes with the batch's number in its request.
    pub(crate) async fn append_one(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        key: Option<(&IdempotencyKey, usize)>,
    ) -> Result<Response> {
        let mut batch = self.without_false_claims(batch, None)?;
        if self.gateway.topic_config(topic.id).is_some_and(|config| config.delivery_delay) {
            batch = self.with_author(batch)?;
        }

        let router = &self.gateway.router;
        let retries_until = router.now() + RETRY_WAIT;
        let deadlines = RequestDeadlines {
            until: retries_until.max(router.now() + REPLICAS_WAIT),
            retries_until,
        };

        let place = (topic, partition);
        match key {
            Some((key, number)) => self.append_keyed(place, batch, key, number, deadlines).await,
            None => {
                let is_delayed = false;
                self.gateway.remote().producer.append(place, batch, is_delayed, deadlines).await
            }
        }
    }

    /// Appends a batch to a topic's partition, at most once for each key and `number`.
    /// This checks no permission, so only the drivers of protocols may call it.
    #[env::boxed]
    pub async fn append_keyed(
        &self,
        target: (&TopicImage, i32),
        batch: Bytes,
        key: &IdempotencyKey,
        number: usize,
        deadlines: RequestDeadlines,
    ) -> Result<Response> {
        let (topic, partition) = target;
        let router = &self.gateway.router;
        let place = (topic.name.clone(), partition);
        let task = Request::Store {
            place: place.clone(),
            topic: topic.id,
            batch: key.stamp(&batch, number)?,
            is_delayed: false,
        };

        router.at_leader(&place, &task, deadlines).await.map_err(|error| match error.kind {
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
            .map_err(|error| error.kind.because(need(&error.message)))?;

        let config = self.gateway.wait_for_config(topic.id).await?;
        Kind::Conflict.unless(!config.log.cleanup.compact, need("it is compacted"))?;

        let edit = ("delivery.delay".to_owned(), RequestedEdit::Set("true".to_owned()));
        let resource = ConfigResource::Topic(topic.name.to_string());
        let request = AlterRequest { resource, change: RequestedChange::Incremental(vec![edit]) };

        self.execute(request, broker::admin::Mode::Apply).await.map_err(|error| match error.kind {
            Kind::Unavailable => error,
            _ => Kind::Conflict.because(need(&error.message)),
        })
    }
}

/// Runs an append, and counts it in the metrics as a Produce request.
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
