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
use crate::planner::{Batch, DOUBT, Outcome, RETRIED, Row, TopicLookup, WAITS};

/// Looks up topics and sends batches for the active relay.
pub(crate) struct Sender<'a> {
    cluster: &'a Cluster,
    topic_prefix: &'a str,
    /// The cluster has not created these. Asking it again would hold up each round for seconds.
    missing: HashSet<String>,
}

/// Whether the broker has permanently refused a request about one topic. Retrying that for ever would block all other topics.
fn is_refusal(error: &ClientError) -> bool {
    let ClientError::Broker { api, code, .. } = error else { return false };
    [ApiKey::Metadata.name(), ApiKey::Produce.name()].contains(api)
        && !code.is_retriable()
        && *code != ErrorCode::UnknownServerError
}

fn refuses_records(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidRecord)
    )
}

/// The error text for all rows of a refused topic. Its suffix says whether the relay retries: always, unless the topic's name is
/// invalid.
fn reason_of_topic(error: &ClientError) -> String {
    match error.code() {
        Some(ErrorCode::InvalidTopicException) => error.to_string(),
        _ if is_unknown(error) => format!("{error}; {RETRIED}"),
        _ => format!("{error}; {WAITS}"),
    }
}

fn is_unknown(error: &ClientError) -> bool {
    matches!(error, ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. })
}

impl<'a> Sender<'a> {
    pub(crate) fn new(cluster: &'a Cluster, topic_prefix: &'a str) -> Sender<'a> {
        Sender { cluster, topic_prefix, missing: HashSet::new() }
    }

    /// Looks topics up by their names without the prefix.
    pub(crate) async fn topics<'n>(
        &mut self,
        names: HashSet<&'n str>,
    ) -> Result<HashMap<&'n str, TopicLookup>, ClientError> {
        let found = join_all(names.iter().map(|it| self.topic(it))).await;
        let topics: HashMap<_, _> =
            names.iter().copied().zip(found.into_iter().collect::<Result<Vec<_>, _>>()?).collect();

        let is_missing = |reason: &String| reason.ends_with(RETRIED) && !reason.ends_with(WAITS);
        let missing = topics.iter().filter(|(_, lookup)| lookup.as_ref().is_err_and(is_missing));
        let room = MISSING_TOPICS_MAX - self.missing.len();
        self.missing.extend(missing.take(room).map(|(name, _)| (*name).to_owned()));
        Ok(topics)
    }

    /// Looks up the topic `PREFIX + suffix`, and creates it unless that has failed before. The inner error is the reason to hold its
    /// rows.
    async fn topic(&self, suffix: &str) -> Result<TopicLookup, ClientError> {
        let name = format!("{}{suffix}", self.topic_prefix);
        let found = match name.len() {
            _ if suffix.is_empty() => return Ok(Err("the row names no topic".to_owned())),
            0..=TOPIC_BYTES_MAX if self.missing.contains(suffix) => self.cluster.topic(&name).await,
            0..=TOPIC_BYTES_MAX => self.cluster.topic_or_create(&name).await,
            _ => return Ok(Err(format!("a topic's name has at most {TOPIC_BYTES_MAX} bytes"))),
        };
        match found {
            Err(error) if is_unknown(&error) || is_refusal(&error) => {
                Ok(Err(reason_of_topic(&error)))
            }
            found => found.map(Ok),
        }
    }

    /// Sends a batch, retries transient failures, and classifies the result. Also returns whether an earlier attempt had no clear
    /// answer. `is_repeated` is true from the start for a batch that was inherited from another relay.
    pub(crate) async fn send(
        &self,
        batch: &Batch,
        rows: &[Row],
        mut is_repeated: bool,
    ) -> Result<(Outcome, bool), ClientError> {
        let env = self.cluster.env();
        let place = TopicPartition::new(batch.topic.clone(), batch.partition);
        let records = encode(batch, rows, Timestamp(env.clock.wall_ms()))?;
        let mut backoff = Backoff::new(env, PAUSES.0, PAUSES.1 / 4, BROKER_WAIT);
        let mut unknown_until = None;
        let AppendError { error, blamed } = loop {
            let Err(failure) =
                self.cluster.append(&place, batch.topic_id, records.clone(), Acks::All).await
            else {
                return Ok((Outcome::Stored, is_repeated));
            };

            self.cluster.forget_topic(&place.topic);
            let may_appear = is_unknown(&failure.error)
                && !unknown_until
                    .get_or_insert_with(|| Deadline::after(NEW_TOPIC_WAIT))
                    .has_passed();
            if !(failure.error.is_retriable() || may_appear) || !backoff.wait().await {
                break failure;
            }
            is_repeated = true;
        };

        let reason = error.to_string();
        let is_forgotten = is_unknown(&error) || error.code() == Some(ErrorCode::UnknownProducerId);
        let is_blamed_by_policy =
            error.code() == Some(ErrorCode::PolicyViolation) && !blamed.is_empty();
        let outcome = if is_forgotten {
            Outcome::Outdated
        } else if !is_refusal(&error) {
            return Err(error);
        } else if is_repeated && self.may_be_stored(batch, &place).await? {
            Outcome::AllRefused(format!("{reason}; {DOUBT}"))
        } else if error.is_identity_lost() {
            Outcome::Outdated
        } else if refuses_records(&error) || is_blamed_by_policy {
            Outcome::Refused { reason, blamed }
        } else {
            Outcome::AllRefused(reason_of_topic(&error))
        };
        Ok((outcome, is_repeated))
    }

    /// Whether an earlier attempt may have stored a batch that is now refused. The refusal does not rule that out: a broker checks
    /// permissions and records before it looks for a duplicate, and its ACLs or settings may have changed.
    async fn may_be_stored(
        &self,
        batch: &Batch,
        place: &TopicPartition,
    ) -> Result<bool, ClientError> {
        match self.cluster.last_sequence(place, ProducerId(batch.producer)).await {
            Ok(last) => Ok(last.is_some_and(|it| batch.is_reached_by(it))),
            Err(error) if error.is_retriable() => Err(error),
            Err(_) => Ok(true),
        }
    }
}

/// Builds the record batch for `batch`. `rows` are sorted by number, and include those of the batch.
fn encode(batch: &Batch, rows: &[Row], now: Timestamp) -> Result<Bytes, ClientError> {
    let mut builder = BatchBuilder::new(Codec::None).producer(
        ProducerId(batch.producer),
        ProducerEpoch(batch.epoch),
        batch.sequence,
    );
    for row in batch.rows.iter().filter_map(|number| find(rows, *number)) {
        // Debezium's consumers read `id`, and Walser's other protocols `message-id`.
        let named = [("id", &row.id), ("message-id", &row.id), ("type", &row.kind)];
        let headers = named
            .iter()
            .filter_map(|(name, value)| Some((*name, Some(value.as_ref()?.as_bytes()))));
        builder.push(now, row.key.as_deref(), row.payload.as_deref(), &Vec::from_iter(headers));
    }
    builder.build().map_err(|error| ClientError::BadBatch {
        topic: batch.topic.to_string(),
        partition: batch.partition,
        reason: error.to_string(),
    })
}

/// The row with this number among `rows`, which are in order.
pub(crate) fn find(rows: &[Row], number: i64) -> Option<&Row> {
    rows.get(rows.binary_search_by_key(&number, |it| it.number).ok()?)
}
