//! Produce (0), versions 3 to 13: appends record batches.
//!
//! The handler appends inline, in the order of the request. With acks=all, the response waits until the high
//! watermark of every partition has passed its batches: every in-sync replica has them then. With acks=1 it
//! waits for this broker alone. On a topic with `durability=fsync`, to have a batch means to have it on stable
//! storage. With acks=0 there is no response, and an error does not close the connection as it does in Kafka:
//! such clients ignore both.
//!
//! `timeout_ms` limits the wait for other replicas, as in Kafka. It does not limit the wait for this
//! broker's disk: the records are stored, and a producer that gets an error writes them again.
//!
//! A broker that has lost contact to the metadata quorum takes nothing: others may lead its partitions.
//!
//! Internal topics are refused with InvalidTopicException: only the broker writes to them.
//!
//! [`joining`] makes partitions part of the producer's transaction before its first batch there. [`vetting`] checks the
//! ids of schemas.

mod joining;
mod refusals;
mod vetting;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::append::{Acknowledgement, Acks, append};
use broker::error::PartitionError;
use broker::{AppendError, AppendRefusal, Appended, TopicId, TopicRef};
use env::clock::{Deadline, Timer};
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};

use self::joining::{Admissions, Joining};
use self::refusals::{IDS_SINCE, failed, refused};
use self::vetting::Refusals;
use super::new_leaders::NewLeaders;
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::Coded;
use crate::shared::Shared;

/// Batches that are appended and not acknowledged yet, with their position in the response.
struct Pending {
    topic: usize,
    partition: usize,
    acknowledgement: Acknowledgement,
}

/// A request that waits for acknowledgements.
struct Waiting {
    shared: Arc<Shared>,
    call: Call,
    response: ProduceResponse,
    pending: SmallVec<[Pending; 1]>,
    /// How long followers may take, as the client asked.
    patience: Duration,
    /// Runs while records wait for followers.
    timer: Option<Timer>,
}

pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ProduceRequest) -> Reply {
    let acks = match request.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        -1 => Acks::All,
        _ => {
            let response = refuse(request, ErrorCode::InvalidRequiredAcks);
            return Reply::Now(call.answer(&response));
        }
    };
    let doubtful = vetting::doubtful(&shared.broker, call.version, &request);
    match Joining::of(shared, &call, &request) {
        Ok(None) if doubtful.is_empty() => {
            append_all(shared, call, request, acks, &Admissions::default(), &Refusals::new())
        }
        // Later requests of the connection wait, so that batches stay in order.
        Ok(joining) => {
            let shared = shared.clone();
            Reply::later(async move {
                let refusals = vetting::ask(&shared.broker, call.version, &request, doubtful).await;
                let admissions = match joining {
                    Some(joining) => joining.ask(&shared.broker).await,
                    None => Admissions::default(),
                };
                match append_all(&shared, call, request, acks, &admissions, &refusals) {
                    Reply::Now(answer) => answer,
                    Reply::Later(parked) => parked.future.await,
                    Reply::Nothing | Reply::Upgrade(_) => Answer::default(),
                }
            })
        }
        Err(_) if acks == Acks::None => Reply::Nothing,
        Err(error) => Reply::Now(call.answer(&refuse(request, error))),
    }
}

fn append_all(
    shared: &Arc<Shared>,
    call: Call,
    request: ProduceRequest,
    acks: Acks,
    admissions: &Admissions,
    refusals: &Refusals,
) -> Reply {
    let is_cut_off = shared.broker.member().is_cut_off();
    let mut pending = SmallVec::<[Pending; 1]>::new();
    let mut responses = Vec::with_capacity(request.topic_data.len());
    for (topic_at, data) in request.topic_data.into_iter().enumerate() {
        let topic = shared.broker.topic(vetting::named(call.version, data.topic_id, &data.name));
        topic.iter().for_each(|it| broker::activity::note_write(&it.name));
        let mut partition_responses = Vec::with_capacity(data.partition_data.len());
        for (partition_at, part) in data.partition_data.iter().enumerate() {
            let refusal = refusals.binary_search_by_key(&(topic_at, partition_at), |it| it.0);
            if let Some((_, response)) = refusal.ok().and_then(|at| refusals.get(at)) {
                partition_responses.push(response.clone());
                continue;
            }

            let admission = match admissions.of(topic_at, partition_at) {
                Ok(admission) => admission,
                Err(error) => {
                    partition_responses.push(failed(part, error));
                    continue;
                }
            };

            let appended = match &topic {
                Ok(topic) if topic.internal => Err(PartitionError::Internal),
                // Another node may lead the partition by now.
                Ok(_) if is_cut_off => Err(PartitionError::NotLeader),
                Ok(topic) => topic.partition(part.index).map(|partition| {
                    let batches = part.records.as_deref().unwrap_or_default();
                    let outcome = match records::batch::has_reserved_producer(batches) {
                        true => Err(reserved_producer()),
                        false => match shared.new_producers.refusal(
                            &shared.broker,
                            &call,
                            &partition,
                            batches,
                        ) {
                            Some(refusal) => Err(refusal),
                            None => append(&partition, batches, acks, admission),
                        },
                    };
                    (partition, outcome)
                }),
                Err(error) => Err(*error),
            };

            partition_responses.push(match appended {
                Ok((log, Ok(appended))) => {
                    if appended.info.has_new_producer {
                        shared.new_producers.add((&shared.broker, &call), &log);
                    }

                    let response = accepted(part, &appended);
                    if log.high_watermark() < appended.acknowledged_at {
                        let end = appended.acknowledged_at;
                        let epoch = appended.epoch;
                        let acknowledgement = Acknowledgement::of(log, end, epoch, acks);
                        let topic = topic_at;
                        let partition = partition_at;
                        pending.push(Pending { topic, partition, acknowledgement });
                    }
                    response
                }
                Ok((_, Err(refusal))) => refused(part, &refusal),
                Err(error) => failed(part, error.code()),
            });
        }

        responses.push(TopicProduceResponse {
            name: data.name,
            topic_id: data.topic_id,
            partition_responses,
        });
    }

    if acks == Acks::None {
        if is_cut_off {
            return Reply::Now(Answer::default().last_if_isolated(&shared.broker));
        }
        return Reply::Nothing;
    }

    let mut response = ProduceResponse { responses, ..ProduceResponse::default() };
    if pending.is_empty() {
        name_new_leaders(shared, &call, &mut response);
        let answer = call.answer(&response);
        return Reply::Now(if is_cut_off {
            answer.last_if_isolated(&shared.broker)
        } else {
            answer
        });
    }

    // The response must not keep the receive buffer alive while it waits.
    for topic in &mut response.responses {
        topic.name = topic.name.detach();
    }

    let patience = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let shared = shared.clone();
    let mut waiting = Waiting { shared, call, response, pending, patience, timer: None };
    Reply::passing(poll_fn(move |context| waiting.poll(context)))
}

impl Waiting {
    /// Waits for one partition after the other, from the last to the first.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Answer> {
        while let Some(next) = self.pending.last_mut() {
            let error = match next.acknowledgement.poll(context) {
                Poll::Ready(outcome) => outcome.err().map(|error| error.code()),
                Poll::Pending => {
                    ready!(poll_patience(&mut self.timer, self.patience, next, context));
                    Some(next.acknowledgement.too_late().code())
                }
            };
            if let Some(error) = error {
                set_error(&mut self.response, next, error);
            }
            self.pending.pop();
        }
        name_new_leaders(&self.shared, &self.call, &mut self.response);
        Poll::Ready(self.call.answer(&self.response))
    }
}

/// Ready when followers had their time. It begins when the records are stored here: no client should be told
/// that records timed out which are stored everywhere but late on a slow disk.
fn poll_patience(
    timer: &mut Option<Timer>,
    patience: Duration,
    next: &Pending,
    context: &mut Context<'_>,
) -> Poll<()> {
    if !next.acknowledgement.waits_for_followers() {
        return Poll::Pending;
    }

    let timer = timer.get_or_insert_with(|| Timer::at(Deadline::after(patience)));
    ready!(timer.poll(context));
    if next.acknowledgement.is_stored_here() {
        return Poll::Ready(());
    }

    timer.set(Deadline::after(patience.max(PATIENCE_MIN)));
    if timer.poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// The shortest time between two looks at records that are not stored here yet.
const PATIENCE_MIN: Duration = Duration::from_millis(10);

/// The first version that names the leaders of partitions that have moved (KIP-951).
const LEADERS_SINCE: i16 = 10;

fn name_new_leaders(shared: &Shared, call: &Call, response: &mut ProduceResponse) {
    let parts = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    if call.version < LEADERS_SINCE || parts.into_iter().all(|part| part.error_code == 0) {
        return;
    }

    let mut leaders = NewLeaders::new(shared);
    for topic in &mut response.responses {
        let named = match call.version >= IDS_SINCE {
            true => TopicRef::Id(TopicId(topic.topic_id)),
            false => TopicRef::Name(&topic.name),
        };
        for part in &mut topic.partition_responses {
            if let Some(leader) = leaders.of(named, part.index, part.error_code) {
                let leader_id = leader.id;
                let leader_epoch = leader.epoch;
                part.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            }
        }
    }

    let nodes = leaders.into_nodes().into_iter().map(|node| NodeEndpoint {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
    });
    response.node_endpoints = nodes.collect();
}

fn set_error(response: &mut ProduceResponse, at: &Pending, error: ErrorCode) {
    let partition = response
        .responses
        .get_mut(at.topic)
        .and_then(|topic| topic.partition_responses.get_mut(at.partition));
    if let Some(partition) = partition {
        partition.error_code = error.number();
        partition.base_offset = -1;
        partition.log_append_time_ms = -1;
    }
}

fn accepted(part: &PartitionProduceData, appended: &Appended) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: part.index,
        base_offset: appended.info.first.0,
        log_append_time_ms: appended.info.append_time.map_or(-1, |time| time.0),
        log_start_offset: appended.info.log_start.0,
        ..PartitionProduceResponse::default()
    }
}

/// Answers every partition of the request with the same error.
fn refuse(request: ProduceRequest, error: ErrorCode) -> ProduceResponse {
    let responses = request.topic_data.into_iter().map(|topic| TopicProduceResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partition_responses: topic
            .partition_data
            .iter()
            .map(|part| PartitionProduceResponse {
                index: part.index,
                error_code: error.number(),
                base_offset: -1,
                ..PartitionProduceResponse::default()
            })
            .collect(),
    });
    ProduceResponse { responses: responses.collect(), ..ProduceResponse::default() }
}

/// With such an id, a client could make the partition take a gateway's batch for a repetition.
#[cold]
fn reserved_producer() -> AppendRefusal {
    let message = "producer ids from 2^61 on belong to the broker".to_owned();
    AppendError::InvalidRecord { message, records: Vec::new() }.into()
}
