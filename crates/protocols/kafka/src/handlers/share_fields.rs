//! What the handlers of share partitions have in common: ids, acknowledgements and error codes.

use std::collections::BTreeMap;

use broker::access::Action;
use broker::queues::{
    AcknowledgeType, AcknowledgedRange, OPEN_RECORDS_MAX, QueueConsumer, SettleError,
};
use broker::{Broker, TopicId, TopicRef};
use records::Offset;
use records::delivery::{QueueId, StateError};
use uuid::Uuid;
use wire::ErrorCode;

use super::new_leaders::LeaderHints;
use crate::errors::{ApiError, HasErrorCode};
use crate::request_context::RequestContext;

/// The first offset, the last offset and the types of an acknowledgement batch.
type AckBatch<'a> = (i64, i64, &'a [i8]);

pub(super) fn share_partition_id(topic: Uuid, partition: i32) -> QueueId {
    QueueId {
        topic: topic.into_bytes(),
        partition,
    }
}

/// Groups the partitions of a response, which are in order, by topic.
pub(super) fn group_by_topic<T>(
    partitions: impl IntoIterator<Item = (QueueId, T)>,
) -> impl Iterator<Item = (Uuid, Vec<T>)> {
    let mut topics: BTreeMap<Uuid, Vec<T>> = BTreeMap::new();
    for (id, partition) in partitions {
        topics
            .entry(Uuid::from_bytes(id.topic))
            .or_default()
            .push(partition);
    }
    topics.into_iter()
}

/// The id and the epoch of a partition's new leader, or -1 for both.
pub(super) fn leader_hint(leaders: &mut LeaderHints<'_>, id: QueueId, error: i16) -> (i32, i32) {
    let topic = TopicRef::Id(TopicId(Uuid::from_bytes(id.topic)));
    leaders
        .hint_for(topic, id.partition, error)
        .map_or((-1, -1), |leader| (leader.id, leader.epoch))
}

pub(super) fn lock_timeout_ms(broker: &Broker, consumer: &QueueConsumer) -> i32 {
    let lock = broker
        .local_node()
        .group_settings(consumer.group())
        .queue
        .record_lock_duration;
    i32::try_from(lock.as_millis()).unwrap_or(i32::MAX)
}

/// The acknowledgements of a request, by partition.
#[derive(Default)]
pub(super) struct Acknowledgements<'a>(BTreeMap<QueueId, Vec<AckBatch<'a>>>);

impl<'a> Acknowledgements<'a> {
    pub(super) fn add(&mut self, id: QueueId, batches: impl Iterator<Item = AckBatch<'a>>) {
        self.0.entry(id).or_default().extend(batches);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = QueueId> {
        self.0.keys().copied()
    }

    /// Applies a share consumer's acknowledgements at once. The returned future waits until they
    /// are stored, and has an outcome for each partition. `allows_renew` is the request's
    /// `is_renew_ack`.
    pub(super) fn apply(
        self,
        broker: &Broker,
        context: &RequestContext,
        consumer: &QueueConsumer,
        allows_renew: bool,
    ) -> impl Future<Output = BTreeMap<QueueId, Result<(), ApiError>>> + Send + use<> {
        let mut outcomes = BTreeMap::new();
        let mut pending_writes = Vec::new();
        for (id, batches) in self.0 {
            match parse_ack_batches(&batches, allows_renew) {
                // A rejected record goes to the dead-letter topic, so rejecting needs the
                // permission to write there.
                Ok(ranges)
                    if has_reject(&ranges)
                        && is_denied_dead_letter_topic(broker, context, consumer) =>
                {
                    let reason = "An ACL denies writing to the group's dead-letter topic.";
                    outcomes.insert(
                        id,
                        Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, reason)),
                    );
                }
                Ok(ranges) if !ranges.is_empty() => {
                    pending_writes.push((id, consumer.acknowledge(id, &ranges)));
                }
                Ok(_) => {
                    outcomes.insert(id, Ok(()));
                }
                Err(reason) => {
                    outcomes.insert(id, Err(ApiError::invalid_request(reason)));
                }
            }
        }

        async move {
            for (id, write) in pending_writes {
                outcomes.insert(
                    id,
                    write.await.map_err(|error| ApiError::from_error(&error)),
                );
            }
            outcomes
        }
    }
}

fn has_reject(ranges: &[AcknowledgedRange]) -> bool {
    ranges
        .iter()
        .any(|(_, ack_type)| *ack_type == AcknowledgeType::Reject)
}

/// Whether an ACL explicitly denies the caller to write to the dead-letter topic of the consumer's
/// group.
pub(super) fn is_denied_dead_letter_topic(
    broker: &Broker,
    context: &RequestContext,
    consumer: &QueueConsumer,
) -> bool {
    let settings = broker.local_node().group_settings(consumer.group());
    let Some(topic) = &settings.queue.dead_letter_topic else {
        return false;
    };
    context.authorizer.as_ref().is_some_and(|authorizer| {
        authorizer
            .guard()
            .denying_acl(
                authorizer.caller.principal_and_address(),
                Action::Write,
                topic,
            )
            .is_some()
    })
}

/// Converts the acknowledgement batches of one share partition into offset ranges, each with its
/// acknowledge type, and merges adjacent ranges of the same type. `Err` says why the batches are
/// invalid.
fn parse_ack_batches(
    batches: &[AckBatch<'_>],
    allows_renew: bool,
) -> Result<Vec<AcknowledgedRange>, &'static str> {
    let mut ranges = Vec::<AcknowledgedRange>::new();
    let mut next_offset = Offset::ZERO;
    let mut type_count = 0;
    for &(first, last, types) in batches {
        if first < next_offset.0 || last < first || last == i64::MAX {
            return Err("Acknowledgement batches have to ascend without overlap.");
        }

        next_offset = Offset(first);
        // A single type covers the whole batch. Otherwise each type covers one offset.
        let offsets_per_type = match i64::try_from(types.len()) {
            Ok(1) => last - first + 1,
            Ok(count) if count == last - first + 1 => 1,
            _ => return Err("An acknowledgement batch needs one type, or one for each offset."),
        };

        for ack_type in types {
            let verdict = match ack_type {
                // 0 is a gap: the client found no record at the offset.
                0 | 1 => AcknowledgeType::Accept,
                2 => AcknowledgeType::Release,
                3 => AcknowledgeType::Reject,
                4 if allows_renew => AcknowledgeType::Renew,
                _ => return Err("The acknowledgement type is not allowed in this request."),
            };

            type_count += 1;
            if type_count > OPEN_RECORDS_MAX {
                return Err("The request acknowledges more records than a member can hold.");
            }

            match ranges.last_mut() {
                Some((offsets, last_verdict))
                    if offsets.end == next_offset && *last_verdict == verdict =>
                {
                    offsets.end = next_offset + offsets_per_type;
                }
                _ => ranges.push((next_offset..next_offset + offsets_per_type, verdict)),
            }
            next_offset = next_offset + offsets_per_type;
        }
    }
    Ok(ranges)
}

impl HasErrorCode for SettleError {
    fn error_code(&self) -> ErrorCode {
        match self {
            SettleError::Partition(error) => error.error_code(),
            // The member has not acquired the record, or may not renew its lock.
            SettleError::NotHeld(_) | SettleError::RenewalDisabled => ErrorCode::InvalidRecordState,
            SettleError::TimedOut => ErrorCode::RequestTimedOut,
        }
    }
}

impl HasErrorCode for StateError {
    fn error_code(&self) -> ErrorCode {
        match self {
            StateError::NotCoordinator => ErrorCode::NotCoordinator,
            StateError::Loading => ErrorCode::CoordinatorLoadInProgress,
            StateError::Unavailable => ErrorCode::CoordinatorNotAvailable,
            StateError::FencedLeader => ErrorCode::FencedLeaderEpoch,
            StateError::FencedState => ErrorCode::FencedStateEpoch,
            StateError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
            StateError::Invalid => ErrorCode::InvalidRequest,
        }
    }
}
