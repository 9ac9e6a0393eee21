//! What the handlers of share partitions have in common: ids, acknowledgements and error codes.

use std::collections::BTreeMap;

use broker::access::Action;
use broker::queues::{Consumer, OPEN_RECORDS_MAX, SettleError, Settlement, Verdict};
use broker::{Broker, TopicId, TopicRef};
use records::Offset;
use records::delivery::{QueueId, StateError};
use uuid::Uuid;
use wire::ErrorCode;

use super::new_leaders::NewLeaders;
use crate::call::Call;
use crate::errors::{Fault, HasErrorCode};

/// The first offset, the last offset and the types of an acknowledgement batch.
type Batch<'a> = (i64, i64, &'a [i8]);

pub(super) fn queue_id(topic: Uuid, partition: i32) -> QueueId {
    QueueId { topic: topic.into_bytes(), partition }
}

/// Groups the partitions of a response, which are in order, by topic.
pub(super) fn by_topic<T>(
    partitions: impl IntoIterator<Item = (QueueId, T)>,
) -> impl Iterator<Item = (Uuid, Vec<T>)> {
    let mut topics: BTreeMap<Uuid, Vec<T>> = BTreeMap::new();
    for (id, partition) in partitions {
        topics.entry(Uuid::from_bytes(id.topic)).or_default().push(partition);
    }
    topics.into_iter()
}

/// The id and the epoch of a partition's new leader, or -1 for both.
pub(super) fn new_leader(leaders: &mut NewLeaders<'_>, id: QueueId, error: i16) -> (i32, i32) {
    let topic = TopicRef::Id(TopicId(Uuid::from_bytes(id.topic)));
    leaders.of(topic, id.partition, error).map_or((-1, -1), |leader| (leader.id, leader.epoch))
}

pub(super) fn lock_timeout_ms(broker: &Broker, consumer: &Consumer) -> i32 {
    let lock = broker.member().group_settings(consumer.group()).queue.record_lock_duration;
    i32::try_from(lock.as_millis()).unwrap_or(i32::MAX)
}

/// The acknowledgements of a request, by partition.
#[derive(Default)]
pub(super) struct Acknowledgements<'a>(BTreeMap<QueueId, Vec<Batch<'a>>>);

impl<'a> Acknowledgements<'a> {
    pub(super) fn add(&mut self, id: QueueId, batches: impl Iterator<Item = Batch<'a>>) {
        self.0.entry(id).or_default().extend(batches);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.0.keys().copied()
    }

    /// Applies the acknowledgements at once. The returned future waits until they are stored, and has an outcome for each
    /// partition.
    pub(super) fn apply(
        self,
        broker: &Broker,
        call: &Call,
        consumer: &Consumer,
        may_renew: bool,
    ) -> impl Future<Output = BTreeMap<QueueId, Result<(), Fault>>> + Send + use<> {
        let mut outcomes = BTreeMap::new();
        let mut waiting = Vec::new();
        for (id, batches) in self.0 {
            match settlements(&batches, may_renew) {
                Ok(settlements)
                    if rejects(&settlements)
                        && is_denied_dead_letter_topic(broker, call, consumer) =>
                {
                    let reason = "An ACL denies writing to the group's dead-letter topic.";
                    outcomes
                        .insert(id, Err(Fault::new(ErrorCode::TopicAuthorizationFailed, reason)));
                }
                Ok(settlements) if !settlements.is_empty() => {
                    waiting.push((id, consumer.settle(id, &settlements)));
                }
                other => drop(outcomes.insert(id, other.map(drop).map_err(Fault::invalid_request))),
            }
        }

        async move {
            for (id, stored) in waiting {
                outcomes.insert(id, stored.await.map_err(|error| Fault::of(&error)));
            }
            outcomes
        }
    }
}

fn rejects(settlements: &[Settlement]) -> bool {
    settlements.iter().any(|(_, verdict)| *verdict == Verdict::Reject)
}

/// Whether an ACL explicitly denies the caller to write to the dead-letter topic of the consumer's group.
pub(super) fn is_denied_dead_letter_topic(
    broker: &Broker,
    call: &Call,
    consumer: &Consumer,
) -> bool {
    let settings = broker.member().group_settings(consumer.group());
    let Some(topic) = &settings.queue.dead_letter_topic else { return false };
    call.rights.as_ref().is_some_and(|rights| {
        rights.guard().denial(rights.caller.who(), Action::Write, topic).is_some()
    })
}

/// Converts the acknowledgement batches of one partition into offset ranges with verdicts, and merges equal neighbours. `Err`
/// says why the batches are invalid.
fn settlements(batches: &[Batch<'_>], may_renew: bool) -> Result<Vec<Settlement>, &'static str> {
    let mut all = Vec::<Settlement>::new();
    let mut at = Offset::ZERO;
    let mut records = 0;
    for &(first, last, types) in batches {
        if first < at.0 || last < first || last == i64::MAX {
            return Err("Acknowledgement batches have to ascend without overlap.");
        }

        at = Offset(first);
        let len = match i64::try_from(types.len()) {
            Ok(1) => last - first + 1,
            Ok(count) if count == last - first + 1 => 1,
            _ => return Err("An acknowledgement batch needs one type, or one for each offset."),
        };

        for kind in types {
            let verdict = match kind {
                // 0 is a gap: the client found no record at the offset.
                0 | 1 => Verdict::Accept,
                2 => Verdict::Release,
                3 => Verdict::Reject,
                4 if may_renew => Verdict::Renew,
                _ => return Err("The acknowledgement type is not allowed in this request."),
            };

            records += 1;
            if records > OPEN_RECORDS_MAX {
                return Err("The request acknowledges more records than a member can hold.");
            }

            match all.last_mut() {
                Some((offsets, same)) if offsets.end == at && *same == verdict => {
                    offsets.end = at + len;
                }
                _ => all.push((at..at + len, verdict)),
            }
            at = at + len;
        }
    }
    Ok(all)
}

impl HasErrorCode for SettleError {
    fn code(&self) -> ErrorCode {
        match self {
            SettleError::Partition(error) => error.code(),
            SettleError::NotHeld(_) | SettleError::NoRenewal => ErrorCode::InvalidRecordState,
            SettleError::TimedOut => ErrorCode::RequestTimedOut,
        }
    }
}

impl HasErrorCode for StateError {
    fn code(&self) -> ErrorCode {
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
