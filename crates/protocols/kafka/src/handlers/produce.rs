//! Produce (0), versions 3 to 13: appends record batches.
//!
//! The handler appends inline, in the order of the request. With acks=all, the response waits until
//! the high watermark of every partition has passed its batches: every in-sync replica has them
//! then. With acks=1 it waits for this broker alone. On a topic with `durability=fsync`, all but a
//! straggler have a batch only once that is on stable storage. With acks=0 there is no response,
//! and an error does not close the connection as it does in Kafka: such clients ignore both.
//!
//! `timeout_ms` limits the wait for other replicas, as in Kafka. It does not limit the wait for
//! this broker's disk: the records are stored, and a producer that gets an error writes them again.
//!
//! A broker that has lost contact with the metadata quorum accepts no records, because other
//! brokers may lead its partitions by now.
//!
//! Internal topics are rejected with InvalidTopicException: only the broker writes to them.
//!
//! [`transactions`] makes partitions part of the producer's transaction before its first batch
//! there. [`schemas`] checks the ids of schemas.

mod errors;
mod position;
mod schemas;
mod transactions;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::append::{AckWait, Acks, BatchSender, TransactionVerification, append_from_sender};
use broker::error::PartitionError;
use broker::{AppendError, AppendedBatches, Partition, PartitionAppendError, Topic};
use env::clock::{Deadline, Timer};
use smallvec::SmallVec;
use wire::ErrorCode;
use wire::messages::produce::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};

use self::errors::{append_error_response, error_code_response};
use self::position::{RequestPosition, topic_ref};
use self::schemas::SchemaErrors;
use self::transactions::{Admissions, TransactionEnrollment};
use super::new_leaders::LeaderHints;
use crate::errors::HasErrorCode;
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The shortest time between two checks of records that are not stored here yet.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The first version that names the leaders of partitions that have moved (KIP-951).
const LEADER_HINTS_SINCE: i16 = 10;

/// The batches of one partition, appended and not acknowledged yet.
struct PendingAck {
    position: RequestPosition,
    acknowledgement: AckWait,
}

/// A request that waits for acknowledgements.
struct PendingProduce {
    server: Arc<ServerState>,
    context: RequestContext,
    response: ProduceResponse,
    pending: SmallVec<PendingAck, 1>,
    /// How long followers may take, as the client asked.
    timeout: Duration,
    /// Runs while records wait for followers.
    timer: Option<Timer>,
}

/// Handles Produce by appending its batches. If schema ids have to be verified with the registry,
/// or partitions have to be added to a transaction (KIP-890), the request is parked for that first.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ProduceRequest,
) -> Reply {
    let acks = match request.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        -1 => Acks::All,
        _ => {
            let response = reject_all_partitions(request, ErrorCode::InvalidRequiredAcks);
            return Reply::Now(context.encode_response(&response));
        }
    };

    let unverified = schemas::unverified_partitions(&server.broker, context.version, &request);
    match TransactionEnrollment::for_request(server, &context, &request) {
        Ok(None) if unverified.is_empty() => append_all(
            server,
            context,
            request,
            acks,
            &Admissions::default(),
            &SchemaErrors::default(),
        ),
        // Later requests of the connection wait, so that batches stay in order.
        Ok(enrollment) => {
            let server = server.clone();
            Reply::later(async move {
                let schema_errors = schemas::verify_schema_ids(
                    &server.broker,
                    context.version,
                    &request,
                    unverified,
                )
                .await;
                let admissions = match enrollment {
                    Some(enrollment) => enrollment.call_coordinator(&server.broker).await,
                    None => Admissions::default(),
                };
                match append_all(&server, context, request, acks, &admissions, &schema_errors) {
                    Reply::Now(encoded) => encoded,
                    Reply::Later(parked) => parked.future.await,
                    Reply::Nothing | Reply::Upgrade(_) => EncodedResponse::default(),
                }
            })
        }
        Err(_) if acks == Acks::None => Reply::Nothing,
        Err(error) => Reply::Now(context.encode_response(&reject_all_partitions(request, error))),
    }
}

/// Appends the batches of every partition, and parks the request until they are replicated as
/// `acks` demands. `admissions` are the transaction coordinator's decisions, and `schema_errors`
/// the partitions that have failed schema validation.
fn append_all(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ProduceRequest,
    acks: Acks,
    admissions: &Admissions,
    schema_errors: &SchemaErrors,
) -> Reply {
    let has_lost_quorum = server.broker.local_node().is_cut_off_from_quorum();
    let sender = context
        .authorizer
        .as_ref()
        .map(|authorizer| BatchSender::from_caller(authorizer.guard(), &authorizer.caller));
    let mut appender = Appender {
        server,
        context: &context,
        sender: sender.unwrap_or_default(),
        acks,
        admissions,
        schema_errors,
        has_lost_quorum,
        pending: SmallVec::new(),
    };

    let mut responses = Vec::with_capacity(request.topic_data.len());
    for (topic_index, data) in request.topic_data.into_iter().enumerate() {
        let topic = server
            .broker
            .topic(topic_ref(context.version, data.topic_id, &data.name));
        if let Ok(topic) = &topic {
            broker::activity::record_topic_write(&topic.name);
        }

        let mut partition_responses = Vec::with_capacity(data.partition_data.len());
        for (partition_index, partition_data) in data.partition_data.iter().enumerate() {
            let position = RequestPosition {
                topic: topic_index,
                partition: partition_index,
            };
            partition_responses.push(appender.append_partition(&topic, partition_data, position));
        }

        responses.push(TopicProduceResponse {
            name: data.name,
            topic_id: data.topic_id,
            partition_responses,
        });
    }
    let pending = appender.pending;

    if acks == Acks::None {
        // Without a response, only a closed connection can send the client to another node.
        if has_lost_quorum {
            return Reply::Now(EncodedResponse::default().close_if_isolated(&server.broker));
        }
        return Reply::Nothing;
    }

    let mut response = ProduceResponse {
        responses,
        ..ProduceResponse::default()
    };
    if pending.is_empty() {
        add_leader_hints(server, &context, &mut response);
        let mut encoded = context.encode_response(&response);
        if has_lost_quorum {
            encoded = encoded.close_if_isolated(&server.broker);
        }
        return Reply::Now(encoded);
    }

    // The response must not keep the receive buffer alive while it waits.
    for topic in &mut response.responses {
        topic.name = topic.name.deep_copy();
    }

    let timeout = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let server = server.clone();
    let mut pending_produce = PendingProduce {
        server,
        context,
        response,
        pending,
        timeout,
        timer: None,
    };
    Reply::later_pipelined(poll_fn(move |task_context| {
        pending_produce.poll(task_context)
    }))
}

/// Appends the partitions of one request, and collects the acknowledgements to wait for.
struct Appender<'a> {
    server: &'a ServerState,
    context: &'a RequestContext,
    sender: BatchSender<'a>,
    acks: Acks,
    admissions: &'a Admissions,
    schema_errors: &'a SchemaErrors,
    /// The node has lost contact to the metadata quorum.
    has_lost_quorum: bool,
    pending: SmallVec<PendingAck, 1>,
}

impl Appender<'_> {
    /// Appends the batches of one partition, and returns its response. `position` has the indexes
    /// of the topic and the partition in the request. If the batches are not yet below the high
    /// watermark, adds an acknowledgement to wait for to `pending`.
    fn append_partition(
        &mut self,
        topic: &Result<Arc<Topic>, PartitionError>,
        data: &PartitionProduceData,
        position: RequestPosition,
    ) -> PartitionProduceResponse {
        if let Some(response) = self.schema_errors.get(position) {
            return response.clone();
        }
        // A transactional batch needs the transaction coordinator's confirmation that the partition
        // is part of the transaction (KIP-890).
        let admission = match self.admissions.get(position) {
            Ok(admission) => admission,
            Err(error) => return error_code_response(data, error),
        };
        let partition = match self.writable_partition(topic, data.index) {
            Ok(partition) => partition,
            Err(error) => return error_code_response(data, error.error_code()),
        };

        let batches = data.records.as_deref().unwrap_or_default();
        let appended = match self.append_batches(&partition, batches, admission) {
            Ok(appended) => appended,
            Err(append_error) => return append_error_response(data, &append_error),
        };
        // Each user may bring only a limited number of new producer ids.
        if appended.info.has_new_producer {
            self.server
                .new_producers
                .add(&self.server.broker, self.context, &partition);
        }

        let response = success_response(data, &appended);
        if partition.high_watermark() < appended.end_offset {
            let acknowledgement =
                AckWait::new(partition, appended.end_offset, appended.epoch, self.acks);
            self.pending.push(PendingAck {
                position,
                acknowledgement,
            });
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
            Ok(_) if self.has_lost_quorum => Err(PartitionError::NotLeader),
            Ok(topic) => topic.leader_partition(index),
            Err(error) => Err(*error),
        }
    }

    /// Appends the batches, unless their producer id is reserved for the broker or exceeds the
    /// per-user limit on new producers. `admission` is the transaction coordinator's permission for
    /// a transactional batch.
    fn append_batches(
        &self,
        partition: &Arc<Partition>,
        batches: &[u8],
        admission: TransactionVerification,
    ) -> Result<AppendedBatches, PartitionAppendError> {
        if records::batch::has_reserved_producer(batches) {
            return Err(reserved_producer_error());
        }

        let ServerState {
            broker,
            new_producers,
            ..
        } = self.server;
        if let Some(error) = new_producers.limit_error(broker, self.context, partition, batches) {
            return Err(error);
        }
        append_from_sender(self.sender, partition, batches, self.acks, admission)
    }
}

impl PendingProduce {
    /// Waits until every partition is acknowledged, has failed or has timed out, and then encodes
    /// the Produce response. It polls one partition after the other, from the last to the first.
    fn poll(&mut self, task_context: &mut Context<'_>) -> Poll<EncodedResponse> {
        while let Some(pending_ack) = self.pending.last_mut() {
            let error = match pending_ack.acknowledgement.poll(task_context) {
                Poll::Ready(outcome) => outcome.err().map(|error| error.error_code()),
                Poll::Pending => {
                    ready!(poll_timeout(
                        &mut self.timer,
                        self.timeout,
                        pending_ack,
                        task_context
                    ));
                    Some(pending_ack.acknowledgement.timeout_cause().error_code())
                }
            };
            if let Some(error) = error {
                set_error(&mut self.response, pending_ack.position, error);
            }
            self.pending.pop();
        }
        add_leader_hints(&self.server, &self.context, &mut self.response);
        Poll::Ready(self.context.encode_response(&self.response))
    }
}

/// Ready when the followers have exceeded the request's `timeout`. Never ready before the leader
/// has stored the records, because no client should be told of a timeout for records that are only
/// late on this node's slow disk.
fn poll_timeout(
    timer: &mut Option<Timer>,
    timeout: Duration,
    pending_ack: &PendingAck,
    task_context: &mut Context<'_>,
) -> Poll<()> {
    if !pending_ack.acknowledgement.waits_for_followers() {
        return Poll::Pending;
    }

    let timer = timer.get_or_insert_with(|| Timer::at(Deadline::after(timeout)));
    ready!(timer.poll(task_context));
    if pending_ack.acknowledgement.is_stored_locally() {
        return Poll::Ready(());
    }

    // The leader's own disk is late, so check again later.
    timer.set(Deadline::after(timeout.max(RECHECK_INTERVAL_MIN)));
    if timer.poll(task_context).is_ready() {
        task_context.waker().wake_by_ref();
    }
    Poll::Pending
}

/// Adds the current leader to the response of each partition that has moved (KIP-951).
fn add_leader_hints(
    server: &ServerState,
    context: &RequestContext,
    response: &mut ProduceResponse,
) {
    let mut partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partition_responses);
    if context.version < LEADER_HINTS_SINCE || partitions.all(|partition| partition.error_code == 0)
    {
        return;
    }

    let mut leaders = LeaderHints::new(server);
    for topic in &mut response.responses {
        let topic_id_or_name = topic_ref(context.version, topic.topic_id, &topic.name);
        for partition in &mut topic.partition_responses {
            if let Some(leader) =
                leaders.hint_for(topic_id_or_name, partition.index, partition.error_code)
            {
                partition.current_leader = LeaderIdAndEpoch {
                    leader_id: leader.id,
                    leader_epoch: leader.epoch,
                };
            }
        }
    }

    let nodes = leaders
        .into_endpoints()
        .into_iter()
        .map(|node| NodeEndpoint {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        });
    response.node_endpoints = nodes.collect();
}

/// Turns the successful response of one partition into an error.
fn set_error(response: &mut ProduceResponse, position: RequestPosition, error: ErrorCode) {
    let partition = response
        .responses
        .get_mut(position.topic)
        .and_then(|topic| topic.partition_responses.get_mut(position.partition));
    if let Some(partition) = partition {
        partition.error_code = error.number();
        partition.base_offset = -1;
        partition.log_append_time_ms = -1;
    }
}

/// The response for a partition whose batches were appended.
fn success_response(
    data: &PartitionProduceData,
    appended: &AppendedBatches,
) -> PartitionProduceResponse {
    PartitionProduceResponse {
        index: data.index,
        base_offset: appended.info.first_offset.0,
        log_append_time_ms: appended.info.append_time.map_or(-1, |time| time.0),
        log_start_offset: appended.info.log_start.0,
        ..PartitionProduceResponse::default()
    }
}

/// Builds a response that has the same error for every partition of the request.
fn reject_all_partitions(request: ProduceRequest, error: ErrorCode) -> ProduceResponse {
    let responses = request
        .topic_data
        .into_iter()
        .map(|topic| TopicProduceResponse {
            name: topic.name,
            topic_id: topic.topic_id,
            partition_responses: topic
                .partition_data
                .iter()
                .map(|data| error_code_response(data, error))
                .collect(),
        });
    ProduceResponse {
        responses: responses.collect(),
        ..ProduceResponse::default()
    }
}

/// The error for a producer id that is reserved for the broker. With such an id, a client could
/// make the partition mistake a batch that the broker writes for another protocol for a duplicate.
#[cold]
fn reserved_producer_error() -> PartitionAppendError {
    let message = "producer ids from 2^61 on belong to the broker".to_owned();
    AppendError::InvalidRecord {
        message,
        records: Vec::new(),
    }
    .into()
}
