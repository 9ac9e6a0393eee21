//! Talks to the broker: finds topics, and sends each batch until its outcome is certain.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use client::{Acks, AppendError, ClientError, Cluster, TopicPartition};
use env::Backoff;
use env::clock::Deadline;
use futures_util::future::join_all;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::{ApiKey, ErrorCode};

use crate::limits::{BROKER_WAIT, MISSING_TOPICS_MAX, NEW_TOPIC_WAIT, PAUSES, TOPIC_BYTES_MAX};
use crate::planner::{Attempt, HoldReason, PlannedBatch, QueuedRow, SendOutcome, TopicLookup};

/// Looks up topics and sends batches for the active relay.
pub(crate) struct BatchSender<'a> {
    cluster: &'a Cluster,
    topic_prefix: &'a str,
    /// The cluster has not created these. Asking it again would hold up each round for seconds.
    missing_topics: HashSet<String>,
}

/// Whether the broker has permanently rejected a request about one topic. Retrying that for ever
/// would block all other topics.
fn is_permanent_rejection(error: &ClientError) -> bool {
    let ClientError::Broker { api, code, .. } = error else {
        return false;
    };
    [ApiKey::Metadata.name(), ApiKey::Produce.name()].contains(api)
        && !code.is_retriable()
        && *code != ErrorCode::UnknownServerError
}

fn is_record_error(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidRecord)
    )
}

/// The reason for all rows of a topic that the broker rejects.
fn topic_hold_reason(error: &ClientError) -> HoldReason {
    let text = error.to_string();
    match error.code() {
        Some(ErrorCode::InvalidTopicException) => HoldReason::Invalid(text),
        _ if is_unknown_topic(error) => HoldReason::TopicMissing(text),
        _ => HoldReason::TopicRejects(text),
    }
}

fn is_unknown_topic(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. }
    )
}

impl<'a> BatchSender<'a> {
    pub(crate) fn new(cluster: &'a Cluster, topic_prefix: &'a str) -> BatchSender<'a> {
        BatchSender {
            cluster,
            topic_prefix,
            missing_topics: HashSet::new(),
        }
    }

    /// Looks up or creates topics, by their `names` without the relay's topic prefix. Each result
    /// is the topic, or the reason why its outbox rows cannot be sent.
    ///
    /// Remembers the topics that stay missing, because trying to create them again would delay
    /// every batch.
    pub(crate) async fn resolve_topics<'n>(
        &mut self,
        names: HashSet<&'n str>,
    ) -> Result<HashMap<&'n str, TopicLookup>, ClientError> {
        let lookups = join_all(names.iter().map(|name| self.resolve_topic(name))).await;
        let topics: HashMap<_, _> = names
            .iter()
            .copied()
            .zip(lookups.into_iter().collect::<Result<Vec<_>, _>>()?)
            .collect();

        let missing = topics
            .iter()
            .filter(|(_, lookup)| matches!(lookup, Err(HoldReason::TopicMissing(_))));
        let free_slots = MISSING_TOPICS_MAX - self.missing_topics.len();
        self.missing_topics
            .extend(missing.take(free_slots).map(|(name, _)| (*name).to_owned()));
        Ok(topics)
    }

    /// Looks up the topic whose name is the relay's topic prefix followed by `suffix`. Creates a
    /// missing topic, unless that has failed before.
    ///
    /// The inner error is a permanent problem, and says why the topic's outbox rows cannot be sent.
    /// The outer error is a failure of the request.
    async fn resolve_topic(&self, suffix: &str) -> Result<TopicLookup, ClientError> {
        let name = format!("{}{suffix}", self.topic_prefix);
        let result = match name.len() {
            _ if suffix.is_empty() => {
                return Ok(Err(HoldReason::Invalid(
                    "the row names no topic".to_owned(),
                )));
            }
            0..=TOPIC_BYTES_MAX if self.missing_topics.contains(suffix) => {
                self.cluster.topic(&name).await
            }
            0..=TOPIC_BYTES_MAX => self.cluster.topic_or_create(&name).await,
            _ => {
                return Ok(Err(HoldReason::Invalid(format!(
                    "a topic's name has at most {TOPIC_BYTES_MAX} bytes"
                ))));
            }
        };
        match result {
            Err(error) if is_unknown_topic(&error) || is_permanent_rejection(&error) => {
                Ok(Err(topic_hold_reason(&error)))
            }
            result => result.map(Ok),
        }
    }

    /// Produces a batch of outbox rows, retries transient failures, and classifies the result. Also
    /// returns whether the last attempt was a resend, so that an earlier one may have stored the
    /// batch. An error means that the outcome is unknown.
    pub(crate) async fn send(
        &self,
        batch: &PlannedBatch,
        rows: &[QueuedRow],
        mut attempt: Attempt,
    ) -> Result<(SendOutcome, Attempt), ClientError> {
        let env = self.cluster.env();
        let topic_partition = TopicPartition::new(batch.topic.clone(), batch.partition);
        let records = encode_batch(batch, rows, Timestamp(env.clock.wall_ms()))?;
        let mut backoff = Backoff::new(env, PAUSES.0, PAUSES.1 / 4, BROKER_WAIT);
        let mut unknown_topic_deadline = None;
        let AppendError {
            error,
            record_errors,
        } = loop {
            let Err(failure) = self
                .cluster
                .produce_batch(&topic_partition, batch.topic_id, records.clone(), Acks::All)
                .await
            else {
                return Ok((SendOutcome::Stored, attempt));
            };

            self.cluster.invalidate_topic(&topic_partition.topic);
            // A node may not know a new topic yet.
            let may_appear = if is_unknown_topic(&failure.error) {
                let deadline =
                    unknown_topic_deadline.get_or_insert_with(|| Deadline::after(NEW_TOPIC_WAIT));
                !deadline.has_passed()
            } else {
                false
            };
            if !(failure.error.is_retriable() || may_appear) || !backoff.wait().await {
                break failure;
            }
            attempt = Attempt::Resend;
        };

        let reason = error.to_string();
        let is_stale =
            is_unknown_topic(&error) || error.code() == Some(ErrorCode::UnknownProducerId);
        let violates_policy =
            error.code() == Some(ErrorCode::PolicyViolation) && !record_errors.is_empty();
        let outcome = if is_stale {
            SendOutcome::StaleProducer
        } else if !is_permanent_rejection(&error) {
            return Err(error);
        } else if attempt == Attempt::Resend && self.may_be_stored(batch, &topic_partition).await? {
            SendOutcome::AllRejected(HoldReason::MaybeStored(reason))
        } else if error.is_producer_state_lost() {
            SendOutcome::StaleProducer
        } else if is_record_error(&error) || violates_policy {
            SendOutcome::RecordsRejected {
                reason,
                record_errors,
            }
        } else {
            SendOutcome::AllRejected(topic_hold_reason(&error))
        };
        Ok((outcome, attempt))
    }

    /// Whether an earlier attempt may have stored a batch that the broker now rejects. A broker
    /// checks permissions and records before it looks for a duplicate, so the rejection does not
    /// rule that out.
    ///
    /// Compares the batch with the producer's last stored sequence number. Returns true if the
    /// broker will not tell that number.
    async fn may_be_stored(
        &self,
        batch: &PlannedBatch,
        topic_partition: &TopicPartition,
    ) -> Result<bool, ClientError> {
        match self
            .cluster
            .last_sequence(topic_partition, ProducerId(batch.producer))
            .await
        {
            Ok(last_stored) => Ok(last_stored
                .is_some_and(|last_sequence| batch.is_covered_by_sequence(last_sequence))),
            Err(error) if error.is_retriable() => Err(error),
            Err(_) => Ok(true),
        }
    }
}

/// Builds the Kafka record batch for the outbox rows of `batch`. `rows` are sorted by number, and
/// include those of the batch.
fn encode_batch(
    batch: &PlannedBatch,
    rows: &[QueuedRow],
    now: Timestamp,
) -> Result<Bytes, ClientError> {
    let mut builder = BatchBuilder::new(Codec::None).producer(
        ProducerId(batch.producer),
        ProducerEpoch(batch.epoch),
        batch.sequence,
    );
    for row in batch
        .rows
        .iter()
        .filter_map(|row_number| find_row(rows, *row_number))
    {
        // Debezium's consumers read `id`, and Walser's other protocols `message-id`.
        let header_values = [
            ("id", &row.id),
            ("message-id", &row.id),
            ("type", &row.event_type),
        ];
        let headers = header_values
            .iter()
            .filter_map(|(name, value)| Some((*name, Some(value.as_ref()?.as_bytes()))));
        builder.push(
            now,
            row.key.as_deref(),
            row.payload.as_deref(),
            &Vec::from_iter(headers),
        );
    }
    builder.build().map_err(|error| ClientError::BadBatch {
        topic: batch.topic.to_string(),
        partition: batch.partition,
        reason: error.to_string(),
    })
}

/// The row with this number among `rows`, which are in order.
pub(crate) fn find_row(rows: &[QueuedRow], number: i64) -> Option<&QueuedRow> {
    rows.get(
        rows.binary_search_by_key(&number, |row| row.row_number)
            .ok()?,
    )
}
