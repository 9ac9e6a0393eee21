//! ShareFetch (78), versions 1 and 2: acquires records of a share group, and acknowledges earlier
//! ones.
//!
//! The response has whole batches as regions of segment files, and says which of their records the
//! member holds. It lists the partitions that the request named, and those that have records or
//! failed. A request that renews locks, closes the session or asks for no bytes acquires nothing.
//! `batch_size` has no effect, because acknowledging a part of a range costs nothing extra.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::queue::LastAttempt;
use broker::limits::FETCH_WAIT_MAX;
use broker::queues::{AcquiredBatches, FetchBudget, FetchLimits, FetchResults, QueueConsumer};
use records::delivery::QueueId;
use wire::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest,
    ShareFetchResponse, ShareFetchableTopicResponse,
};
use wire::{ErrorCode, Piece, Records};

use super::brokers::BrokerEndpoint;
use super::fetch::regions::copy_bytes_max;
use super::new_leaders::LeaderHints;
use super::share_fields::{
    Acknowledgements, group_by_topic, leader_hint, lock_timeout_ms, share_partition_id,
};
use crate::errors::ApiError;
use crate::output::FileChunk;
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;
use crate::share_sessions::{CLOSING_EPOCH, OPENING_EPOCH};

/// The acquire modes (KIP-1206).
const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

/// Applies a share consumer's acknowledgements, and then acquires records for it. A request that
/// closes the session or renews locks acquires none.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ShareFetchRequest,
) -> Reply {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or_default();
    let allowance = if request.share_acquire_mode == RECORD_LIMIT {
        FetchBudget::strict(request.max_records.into())
    } else {
        FetchBudget::whole_batches(request.max_records.into())
    };
    let mut limits = FetchLimits {
        allowance,
        bytes_min: size(request.min_bytes),
        bytes_max: size(request.max_bytes).min(server.broker.config().fetch_max_bytes),
        wait_max: Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0))
            .min(FETCH_WAIT_MAX),
    };

    let mut acknowledgements = Acknowledgements::default();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            acknowledgements.add(
                share_partition_id(topic.topic_id, partition.partition_index),
                batches.map(|batch| {
                    (
                        batch.first_offset,
                        batch.last_offset,
                        &*batch.acknowledge_types,
                    )
                }),
            );
        }
    }

    let consumer = match update_session(server, &context, &request, &acknowledgements) {
        Ok(consumer) => consumer,
        Err(api_error) => return reject_request(context, api_error, limits.wait_max),
    };
    if super::share_fields::is_denied_dead_letter_topic(&server.broker, &context, &consumer) {
        // This consumer must not cause writes to the dead-letter topic, so its last delivery
        // attempt is repeated instead.
        limits.allowance = limits.allowance.with_last_attempt(LastAttempt::Repeats);
    }

    let topics = request
        .topics
        .iter()
        .map(|topic| broker::TopicRef::Id(broker::TopicId(topic.topic_id)));
    super::fetch::record_topic_reads(&server.broker, topics);

    let persisted =
        acknowledgements.apply(&server.broker, &context, &consumer, request.is_renew_ack);
    let is_closing = request.share_session_epoch == CLOSING_EPOCH;
    if is_closing {
        consumer.close();
    }

    let should_acquire = !is_closing && !request.is_renew_ack && request.max_records > 0;
    let server = server.clone();
    Reply::later(async move {
        // Wait for the acknowledgements first, so that the locks of new records do not run while
        // the response waits.
        let ack_outcomes = persisted.await;
        let fetched = match (should_acquire, limits.bytes_max) {
            (false, _) => FetchResults::new(),
            (true, 0) => {
                // Wait although there is nothing to fetch, because clients ask again at once.
                env::clock::sleep(limits.wait_max).await;
                FetchResults::new()
            }
            (true, _) => consumer.fetch(limits).await,
        };
        encode_share_fetch_response(&server, &context, &consumer, ack_outcomes, fetched)
            .close_if_isolated(&server.broker)
    })
}

/// Validates a ShareFetch request and advances its share session. Adds the partitions that the
/// request names, and removes those that it forgets or may no longer read. Returns the session's
/// consumer.
fn update_session(
    server: &ServerState,
    context: &RequestContext,
    request: &ShareFetchRequest,
    acknowledgements: &Acknowledgements<'_>,
) -> Result<Arc<QueueConsumer>, ApiError> {
    let epoch = request.share_session_epoch;
    if epoch == OPENING_EPOCH && !acknowledgements.is_empty() {
        return Err(ApiError::invalid_request(
            "The first request of a session cannot acknowledge.",
        ));
    }
    if ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&request.share_acquire_mode) {
        return Err(ApiError::invalid_request("The acquire mode is unknown."));
    }

    let group = request.group_id.as_deref();
    let member = request.member_id.as_deref();
    let consumer = server
        .share_sessions
        .advance(&server.broker, group, member, epoch, context)?;
    if epoch == OPENING_EPOCH {
        // A member that reopens its session starts with no partitions.
        consumer.unsubscribe(|_| true);
    }

    if let Err(error) = acknowledgements
        .partitions()
        .try_for_each(|id| consumer.subscribe(id))
    {
        // The session would have too many partitions, so close it.
        consumer.close();
        let _ =
            server
                .share_sessions
                .advance(&server.broker, group, member, CLOSING_EPOCH, context);
        return Err(ApiError::new(
            ErrorCode::ShareSessionLimitReached,
            error.to_string(),
        ));
    }

    let forgotten = request.forgotten_topics_data.iter();
    let forgotten: HashSet<QueueId> = forgotten
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|index| share_partition_id(topic.topic_id, *index))
        })
        .collect();
    if !forgotten.is_empty() {
        consumer.unsubscribe(|id| forgotten.contains(id));
    }

    if let Some(authorizer) = &context.authorizer {
        // The ACLs may have changed since the session subscribed to these partitions.
        consumer.unsubscribe(|id| {
            authorizer
                .check_topic_or_id(Action::Read, "", uuid::Uuid::from_bytes(id.topic))
                .is_err()
        });
    }
    Ok(consumer)
}

/// Responds to the whole request with an error. If the limit on share sessions is reached, it first
/// waits for `max_wait`.
fn reject_request(context: RequestContext, api_error: ApiError, max_wait: Duration) -> Reply {
    Reply::later(async move {
        if api_error.code == ErrorCode::ShareSessionLimitReached {
            // Delay the error, because clients retry at once.
            env::clock::sleep(max_wait).await;
        }
        let (error_code, error_message) = ApiError::response_fields(Err(api_error));
        context.encode_response(&ShareFetchResponse {
            error_code,
            error_message,
            ..Default::default()
        })
    })
}

/// Encodes the response from the outcomes of the acknowledgements and of the fetch. Names the new
/// leaders of partitions that have moved.
fn encode_share_fetch_response(
    server: &ServerState,
    context: &RequestContext,
    consumer: &QueueConsumer,
    ack_outcomes: BTreeMap<QueueId, Result<(), ApiError>>,
    fetched: FetchResults,
) -> EncodedResponse {
    let mut partitions = BTreeMap::<QueueId, PartitionData>::new();
    let mut file_chunks = Vec::new();
    for (id, outcome) in ack_outcomes {
        let data = partitions.entry(id).or_default();
        (data.acknowledge_error_code, data.acknowledge_error_message) =
            ApiError::response_fields(outcome);
    }

    for (id, outcome) in fetched {
        let data = partitions.entry(id).or_default();
        match outcome.map(|acquired| {
            add_acquired_records(
                data,
                acquired,
                copy_bytes_max(&server.broker),
                &mut file_chunks,
            )
        }) {
            Ok(Some(())) => {}
            Ok(None) => return EncodedResponse::close_connection(),
            Err(read_error) => {
                (data.error_code, data.error_message) =
                    ApiError::response_fields(Err(ApiError::from_error(&read_error)));
            }
        }
    }

    let mut leaders = LeaderHints::new(server);
    for (id, data) in &mut partitions {
        let error = if data.error_code == 0 {
            data.acknowledge_error_code
        } else {
            data.error_code
        };
        let (leader_id, leader_epoch) = leader_hint(&mut leaders, *id, error);
        data.current_leader = LeaderIdAndEpoch {
            leader_id,
            leader_epoch,
        };
        data.partition_index = id.partition;
    }

    let topic = |(topic_id, partitions)| ShareFetchableTopicResponse {
        topic_id,
        partitions,
    };
    let endpoint = |BrokerEndpoint {
                        id,
                        host,
                        port,
                        rack,
                        ..
                    }| NodeEndpoint {
        node_id: id,
        host,
        port,
        rack,
    };
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_timeout_ms(&server.broker, consumer),
        responses: group_by_topic(partitions).map(topic).collect(),
        node_endpoints: leaders.into_endpoints().into_iter().map(endpoint).collect(),
        ..ShareFetchResponse::default()
    };
    context.encode_response_with_files(&response, &file_chunks)
}

/// Puts acquired records into a partition's response. Copies regions of up to `copy_max` bytes that
/// are in memory, and appends the others to `file_chunks`: the connection sends those from their
/// files, and closes if it cannot read them. `None` if an index or a length overflows.
fn add_acquired_records(
    data: &mut PartitionData,
    acquired: AcquiredBatches,
    copy_max: usize,
    file_chunks: &mut Vec<FileChunk>,
) -> Option<()> {
    let mut pieces = Vec::with_capacity(acquired.regions.len());
    for region in acquired.regions {
        if (region.len <= copy_max || region.is_buffer())
            && let Ok(Some(bytes)) = region.load_in_memory()
        {
            pieces.push(Piece::Bytes(bytes));
            continue;
        }
        let token = file_chunks.len().try_into().ok()?;
        let len = region.len.try_into().ok()?;
        pieces.push(Piece::External { token, len });
        file_chunks.push(FileChunk::new(region));
    }

    data.records = Records::from_pieces(pieces);
    data.acquired_records
        .extend(acquired.deliveries.iter().map(|delivery| AcquiredRecords {
            first_offset: delivery.offsets.start.0,
            last_offset: delivery.offsets.end.0 - 1,
            delivery_count: delivery.count,
        }));
    Some(())
}
