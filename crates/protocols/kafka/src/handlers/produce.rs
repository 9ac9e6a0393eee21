//! Produce (0), versions 3 to 13: appends record batches.
//!
//! The handler appends inline, in the order of the request. With acks=all, the response waits until the high
//! watermark of every partition has passed its batches: every in-sync replica has them then. With acks=1 it
//! waits for this broker alone. On a topic with `durability=fsync`, a replica has a batch only once that is on stable storage.
//! With acks=0 there is no response, and an error does not close the connection as it does in Kafka: such clients ignore both.
//!
//! `timeout_ms` limits the wait for other replicas, as in Kafka. It does not limit the wait for this
//! broker's disk: the records are stored, and a producer that gets an error writes them again.
//!
//! A broker that has lost contact with the metadata quorum accepts no records, because other brokers may lead its partitions by
//! now.
//!
//! Internal topics are refused with InvalidTopicException: only the broker writes to them.
//!
//! [`joining`] makes partitions part of the producer's transaction before its first batch there. [`schemas`] checks the
//! ids of schemas.

mod joining;
mod position;
mod refusals;
mod schemas;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::append::{Acknowledgement, Acks, Admission, Sender, append_from};
use broker::error::PartitionError;
use broker::{AppendError, AppendRefusal, Appended, Partition, Topic};
use env::clock::{Deadline, Timer};
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};

use self::joining::{Admissions, TransactionJoin};
use self::position::{Position, topic_ref};
use self::refusals::{failed, refused};
use self::schemas::Refusals;
use super::new_leaders::NewLeaders;
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The shortest time between two checks of records that are not stored here yet.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The first version that names the leaders of partitions that have moved (KIP-951).
const LEADERS_SINCE: i16 = 10;

/// The batches of one partition, appended and not acknowledged yet.
struct PendingAck {
    position: Position,
    acknowledgement: Acknowledgement,
}

/// A request that waits for acknowledgements.
struct PendingProduce {
    shared: Arc<Shared>,
    call: Call,
    response: ProduceResponse,
    pending: SmallVec<[PendingAck; 1]>,
    /// How long followers may take, as the client asked.
    timeout: Duration,
    /// Runs while records wait for followers.
    timer: Option<Timer>,
}

/// Appends the batches of a request. If schemas have to be verified, or partitions have to join a transaction, that comes first.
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

    let unverified = schemas::unverified(&shared.broker, call.version, &request);
    match TransactionJoin::of(shared, &call, &request) {
        Ok(None) if unverified.is_empty() => {
            append_all(shared, call, request, acks, &Admissions::default(), &Refusals::default())
        }
        // Later requests of the connection wait, so that batches stay in order.
        Ok(joining) => {
            let shared = shared.clone();
            Reply::later(async move {
                let refusals =
                    schemas::verify(&shared.broker, call.version, &request, unverified).await;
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

/// Appends the batches of every partition. Parks the request if some of them are not acknowledged yet.
fn append_all(
    shared: &Arc<Shared>,
    call: Call,
    request: ProduceRequest,
    acks: Acks,
    admissions: &Admissions,
    refusals: &Refusals,
) -> Reply {
    let is_cut_off = shared.broker.member().is_cut_off();
    let sender = call.rights.as_ref().map(|rights| Sender::of(rights.guard(), &rights.caller));
    let mut appender = Appender {
        shared,
        call: &call,
        sender: sender.unwrap_or_default(),
        acks,
        admissions,
        refusals,
        is_cut_off,
        pending: SmallVec::new(),
    };

    let mut responses = Vec::with_capacity(request.topic_data.len());
    for (topic_at, data) in request.topic_data.into_iter().enumerate() {
        let topic = shared.broker.topic(topic_ref(call.version, data.topic_id, &data.name));
        if let Ok(topic) = &topic {
            broker::activity::note_write(&topic.name);
        }

        let mut partition_responses = Vec::with_capacity(data.partition_data.len());
        for (partition_at, part) in data.partition_data.iter().enumerate() {
            let position = Position { topic: topic_at, partition: partition_at };
            partition_responses.push(appender.append_partition(&topic, part, position));
        }

        responses.push(TopicProduceResponse {
            name: data.name,
            topic_id: data.topic_id,
            partition_responses,
        });
    }
    let pending = appender.pending;

    if acks == Acks::None {
        if is_cut_off {
            return Reply::Now(Answer::default().last_if_isolated(&shared.broker));
        }
        return Reply::Nothing;
    }

    let mut response = ProduceResponse { responses, ..ProduceResponse::default() };
    if pending.is_empty() {
        name_new_leaders(shared, &call, &mut response);
        let mut answer = call.answer(&response);
        if is_cut_off {
            answer = answer.last_if_isolated(&shared.broker);
        }
        return Reply::Now(answer);
    }

    // The response must not keep the receive buffer alive while it waits.
    for topic in &mut response.responses {
        topic.name = topic.name.detach();
    }

    let timeout = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let shared = shared.clone();
    let mut waiting = PendingProduce { shared, call, response, pending, timeout, timer: None };
    Reply::passing(poll_fn(move |context| waiting.poll(context)))
}

/// Appends the partitions of one request, and collects the acknowledgements to wait for.
struct Appender<'a> {
    shared: &'a Shared,
    call: &'a Call,
    sender: Sender<'a>,
    acks: Acks,
    admissions: &'a Admissions,
    refusals: &'a Refusals,
    /// The node has lost contact to the metadata quorum.
    is_cut_off: bool,
    pending: SmallVec<[PendingAck; 1]>,
}

impl Appender<'_> {
    /// Appends the batches of one partition, and returns its response. Adds to `pending` unless they are acknowledged at once.
    fn append_partition(
        &mut self,
        topic: &Result<Arc<Topic>, PartitionError>,
        part: &PartitionProduceData,
        position: Position,
    ) -> PartitionProduceResponse {
        if let Some(response) = self.refusals.of(position) {
            return response.clone();
        }
        let admission = match self.admissions.of(position) {
            Ok(admission) => admission,
            Err(error) => return failed(part, error),
        };
        let partition = match self.writable_partition(topic, part.index) {
            Ok(partition) => partition,
            Err(error) => return failed(part, error.code()),
        };

        let batches = part.records.as_deref().unwrap_or_default();
        let appended = match self.append_batches(&partition, batches, admission) {
            Ok(appended) => appended,
            Err(refusal) => return refused(part, &refusal),
        };
        if appended.info.has_new_producer {
            self.shared.new_producers.add(&self.shared.broker, self.call, &partition);
        }

        let response = accepted(part, &appended);
        if partition.high_watermark() < appended.acknowledged_at {
            let acknowledgement =
                Acknowledgement::of(partition, appended.acknowledged_at, appended.epoch, self.acks);
            self.pending.push(PendingAck { position, acknowledgement });
        }
        response
    }

    /// The partition, if this node leads it and clients may write to it.
    fn writable_partition(
        &self,
        topic: &Result<Arc<Topic>, PartitionError>,
        index: i32,
    ) -> Result<Arc<Partition>, PartitionError> {
        match topic {
            Ok(topic) if topic.internal => Err(PartitionError::Internal),
            // Another node may lead the partition by now.
            Ok(_) if self.is_cut_off => Err(PartitionError::NotLeader),
            Ok(topic) => topic.partition(index),
            Err(error) => Err(*error),
        }
    }

    /// Appends the batches, unless their producer id is reserved or exceeds the per-user limit on new producers.
    fn append_batches(
        &self,
        partition: &Arc<Partition>,
        batches: &[u8],
        admission: Admission,
    ) -> Result<Appended, AppendRefusal> {
        if records::batch::has_reserved_producer(batches) {
            return Err(reserved_producer());
        }

        let Shared { broker, new_producers, .. } = self.shared;
        if let Some(refusal) = new_producers.refusal(broker, self.call, partition, batches) {
            return Err(refusal);
        }
        append_from(self.sender, partition, batches, self.acks, admission)
    }
}

impl PendingProduce {
    /// Waits for one partition after the other, from the last to the first.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Answer> {
        while let Some(next) = self.pending.last_mut() {
            let error = match next.acknowledgement.poll(context) {
                Poll::Ready(outcome) => outcome.err().map(|error| error.code()),
                Poll::Pending => {
                    ready!(poll_timeout(&mut self.timer, self.timeout, next, context));
                    Some(next.acknowledgement.too_late().code())
                }
            };
            if let Some(error) = error {
                set_error(&mut self.response, next.position, error);
            }
            self.pending.pop();
        }
        name_new_leaders(&self.shared, &self.call, &mut self.response);
        Poll::Ready(self.call.answer(&self.response))
    }
}

/// Ready when the followers have exceeded `timeout`. Never ready before the records are stored here, because no client
/// should be told of a timeout for records that are only late on this node's slow disk.
fn poll_timeout(
    timer: &mut Option<Timer>,
    timeout: Duration,
    next: &PendingAck,
    context: &mut Context<'_>,
) -> Poll<()> {
    if !next.acknowledgement.waits_for_followers() {
        return Poll::Pending;
    }

    let timer = timer.get_or_insert_with(|| Timer::at(Deadline::after(timeout)));
    ready!(timer.poll(context));
    if next.acknowledgement.is_stored_here() {
        return Poll::Ready(());
    }

    timer.set(Deadline::after(timeout.max(RECHECK_INTERVAL_MIN)));
    if timer.poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// Adds the current leader to the response of each partition that has moved (KIP-951).
fn name_new_leaders(shared: &Shared, call: &Call, response: &mut ProduceResponse) {
    let mut parts = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    if call.version < LEADERS_SINCE || parts.all(|part| part.error_code == 0) {
        return;
    }

    let mut leaders = NewLeaders::new(shared);
    for topic in &mut response.responses {
        let named = topic_ref(call.version, topic.topic_id, &topic.name);
        for part in &mut topic.partition_responses {
            if let Some(leader) = leaders.of(named, part.index, part.error_code) {
                part.current_leader =
                    LeaderIdAndEpoch { leader_id: leader.id, leader_epoch: leader.epoch };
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

/// Turns the successful response of one partition into an error.
fn set_error(response: &mut ProduceResponse, at: Position, error: ErrorCode) {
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
        partition_responses: topic.partition_data.iter().map(|part| failed(part, error)).collect(),
    });
    ProduceResponse { responses: responses.collect(), ..ProduceResponse::default() }
}

/// The refusal for a producer id that is reserved for the broker. With such an id, a client could make the partition mistake a
/// gateway's batch for a duplicate.
#[cold]
fn reserved_producer() -> AppendRefusal {
    let message = "producer ids from 2^61 on belong to the broker".to_owned();
    AppendError::InvalidRecord { message, records: Vec::new() }.into()
}
