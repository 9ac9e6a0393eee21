//! Appends records. Each operation ends when all in-sync replicas have them.

use std::time::Duration;

use broker::access::{Action, QuotaKind};
use broker::{AlterConfigRequest, ConfigResource, RequestedChange, RequestedEdit, TopicImage};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use wire::{ApiKey, ErrorCode};

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::idempotency::{FindBatches, IdempotencyKey};
use crate::limits::{REPLICATION_TIMEOUT, RETRY_TIMEOUT};
use crate::recoveries::RecoveryCheck;
use crate::request::Request;
use crate::router::RequestDeadlines;
use crate::stored::{Delivery, Response};

/// Partitions that one operation writes at a time.
const CONCURRENT_PARTITIONS_MAX: usize = 8;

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
    /// The caller's key for a request. `checksum` is a checksum of the request.
    #[must_use]
    pub fn idempotency_key(&self, key: &[u8], checksum: u32) -> IdempotencyKey {
        IdempotencyKey::new(self.caller().principal(), key, checksum)
    }

    /// The number of records in each batch that earlier attempts with `key` have stored in a
    /// partition.
    #[env::boxed]
    pub async fn stored_batch_lengths(
        &self,
        topic: &TopicImage,
        partition: i32,
        key: &IdempotencyKey,
    ) -> Result<Vec<usize>> {
        self.require_topic_change(Action::Write, &topic.name)?;
        let request = FindBatches {
            partition: (topic.name.clone(), partition),
            key: key.clone(),
        };
        let router = &self.gateway.router;
        router
            .call_leader(
                &request.partition,
                &request,
                router.deadlines_after(REPLICATION_TIMEOUT),
            )
            .await
    }

    /// Appends a batch as the caller, and returns its first offset. A RocketMQ half (transactional)
    /// message must be alone in its batch.
    #[env::boxed]
    pub async fn send(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        deferral: Deferral,
        timeout: Duration,
    ) -> Result<i64> {
        self.require_topic_change(Action::Write, &topic.name)?;
        let gateway = &self.gateway;
        let deadlines = self.gateway.router.deadlines_after(timeout);
        self.wait_for_quota(QuotaKind::Produce, timeout).await?;
        self.charge_quota(QuotaKind::Produce, batch.len());

        if deferral != Deferral::None && !gateway.wait_for_config(topic.id).await?.delivery_delay {
            Box::pin(self.enable_delivery_delay(topic)).await?;
        }

        let owner = self
            .authenticated_caller()
            .filter(|_| deferral != Deferral::None)
            .map(messages::owner_hash);
        let batch = self.without_forged_headers(batch, owner.as_deref())?;

        let Deferral::Half { check_after_ms } = deferral else {
            let is_delayed = deferral == Deferral::Delayed;
            let batch = if is_delayed {
                self.with_author_headers(batch)?
            } else {
                batch
            };
            let producer = &gateway.internal_client().producer;
            let response = producer
                .append(
                    (topic, partition),
                    batch,
                    Delivery::from_delayed(is_delayed),
                    deadlines,
                )
                .await?;
            return Ok(response.offset);
        };

        // A half (transactional) message that is never committed or rolled back goes to this
        // dead-letter topic.
        let dead_letter_topic = gateway
            .config()
            .dead_letter_topic_of(&[messages::UNRESOLVED_GROUP_PREFIX, &topic.name].concat());
        self.require_not_denied(Action::Write, &dead_letter_topic)?;

        let topic_partition = (topic.name.clone(), partition);
        let first_request = Request::PrepareHalfMessage {
            topic_partition: topic_partition.clone(),
            batch: batch.clone(),
            check_after_ms,
        };
        let retry_request = Request::RetryHalfMessage {
            topic_partition: topic_partition.clone(),
            batch,
            check_after_ms,
        };
        let prepared = Box::pin(gateway.router.call_leader_with_retry_request(
            &topic_partition,
            &first_request,
            &retry_request,
            deadlines,
        ))
        .await?;
        Ok(prepared.offset)
    }

    /// Appends batches to several partitions, and returns the result of each batch.
    ///
    /// The batches of one partition keep their order, and none is sent after one has failed. A
    /// batch also fails if an unclean recovery of its partition may have discarded it before the
    /// last append ended.
    #[env::boxed]
    pub async fn append(
        &self,
        topic: &TopicImage,
        partitions: Vec<(i32, Vec<Bytes>)>,
        key: Option<&IdempotencyKey>,
    ) -> Result<Vec<Vec<Result<Response>>>> {
        self.require_topic_change(Action::Write, &topic.name)?;
        let bytes = partitions
            .iter()
            .flat_map(|(_, batches)| batches)
            .map(Bytes::len)
            .sum();
        self.charge_quota_and_wait(QuotaKind::Produce, bytes).await;

        let node = self.gateway.internal_client().node();
        let append_in_order = |partition: i32, batches: Vec<Bytes>| async move {
            let mut outcomes: Vec<Result<Response>> = Vec::new();
            let mut recovery_checks = Vec::new();
            for (batch_index, batch) in batches.into_iter().enumerate() {
                let outcome = if let Some(Err(error)) = outcomes.last() {
                    Err(error.clone())
                } else {
                    let key = key.map(|key| (key, batch_index));
                    with_produce_metrics(Box::pin(self.append_one(topic, partition, batch, key)))
                        .await
                };
                outcomes.push(outcome);
                recovery_checks.push(RecoveryCheck::capture(node, topic.id, partition));
            }
            (outcomes, recovery_checks)
        };
        let per_partition: Vec<_> = partitions
            .into_iter()
            .map(|(partition, batches)| append_in_order(partition, batches))
            .collect();
        let partition_results: Vec<_> = stream::iter(per_partition)
            .buffered(CONCURRENT_PARTITIONS_MAX)
            .collect()
            .await;

        let mut confirmed = Vec::with_capacity(partition_results.len());
        for (mut outcomes, recovery_checks) in partition_results {
            for (outcome, recovery_check) in outcomes.iter_mut().zip(recovery_checks) {
                if let Err(error) = recovery_check.require_no_recovery_since(node) {
                    *outcome = Err(error);
                }
            }
            confirmed.push(outcomes);
        }
        Ok(confirmed)
    }

    /// Removes forged identity headers from a batch and appends it, without checking a permission.
    ///
    /// With an idempotency key, which comes with the batch's index in its request, a client's retry
    /// is stored only once. Without one, the node's own producer deduplicates only the node's
    /// retries.
    pub(crate) async fn append_one(
        &self,
        topic: &TopicImage,
        partition: i32,
        batch: Bytes,
        key: Option<(&IdempotencyKey, usize)>,
    ) -> Result<Response> {
        let mut batch = self.without_forged_headers(batch, None)?;
        // The leader hides the author header only in a topic with delayed delivery.
        if self
            .gateway
            .topic_config(topic.id)
            .is_some_and(|config| config.delivery_delay)
        {
            batch = self.with_author_headers(batch)?;
        }

        let router = &self.gateway.router;
        let retries_until = router.now() + RETRY_TIMEOUT;
        let deadlines = RequestDeadlines {
            attempt_deadline: retries_until.max(router.now() + REPLICATION_TIMEOUT),
            retry_deadline: retries_until,
        };

        let topic_partition = (topic, partition);
        match key {
            Some((key, batch_index)) => {
                self.append_with_idempotency_key(
                    topic_partition,
                    batch,
                    key,
                    batch_index,
                    deadlines,
                )
                .await
            }
            None => {
                self.gateway
                    .internal_client()
                    .producer
                    .append(topic_partition, batch, Delivery::Immediate, deadlines)
                    .await
            }
        }
    }

    /// Appends a batch to a partition, at most once for each idempotency key and `batch_index`.
    ///
    /// This checks no permission, so only the background tasks of protocols may call it.
    #[env::boxed]
    pub async fn append_with_idempotency_key(
        &self,
        target: (&TopicImage, i32),
        batch: Bytes,
        key: &IdempotencyKey,
        batch_index: usize,
        deadlines: RequestDeadlines,
    ) -> Result<Response> {
        let (topic, partition) = target;
        let router = &self.gateway.router;
        let topic_partition = (topic.name.clone(), partition);
        let request = Request::Store {
            topic_partition: topic_partition.clone(),
            topic: topic.id,
            batch: key.set_producer(&batch, batch_index)?,
            is_delayed: false,
        };

        router
            .call_leader(&topic_partition, &request, deadlines)
            .await
            .map_err(|error| match error.kind {
                // The key gives the producer id, and the request's checksum the sequence. So a
                // wrong sequence means other content under the same key.
                Kind::OutOfSequence => {
                    Kind::Conflict.error("The idempotency key was used for another request.")
                }
                _ => error,
            })
    }

    /// Sets `delivery.delay=true` on a topic, which delayed and transactional messages need. The
    /// caller must be allowed to alter its configs.
    async fn enable_delivery_delay(&self, topic: &TopicImage) -> Result<()> {
        let error_message = |reason: &str| {
            format!(
                "delayed and transactional messages need delivery.delay=true on the topic: {reason}"
            )
        };
        self.require_topic_change(Action::AlterConfigs, &topic.name)
            .map_err(|error| error.kind.error(error_message(&error.message)))?;

        let config = self.gateway.wait_for_config(topic.id).await?;
        Kind::Conflict.ensure(
            !config.log.cleanup.compact,
            error_message("it is compacted"),
        )?;

        let edit = (
            "delivery.delay".to_owned(),
            RequestedEdit::Set("true".to_owned()),
        );
        let resource = ConfigResource::Topic(topic.name.to_string());
        let request = AlterConfigRequest {
            resource,
            change: RequestedChange::Incremental(vec![edit]),
        };

        self.execute(request, broker::admin::ExecutionMode::Apply)
            .await
            .map_err(|error| match error.kind {
                // Keep this kind, because it tells the client to retry.
                Kind::Unavailable => error,
                _ => Kind::Conflict.error(error_message(&error.message)),
            })
    }
}

/// Runs an append, and counts it in the metrics as a Produce request.
async fn with_produce_metrics(append: impl Future<Output = Result<Response>>) -> Result<Response> {
    let _stopwatch = monitor::requests::count_request(ApiKey::Produce);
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
