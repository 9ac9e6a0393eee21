//! DescribeProducers (61), version 0: the active producers of a partition (KIP-664).
//!
//! A producer with an open transaction is listed with the offset at which that began.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::{ProducerEntry, TopicRef};
use wire::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};

use crate::errors::{ApiError, HasErrorCode};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The value of a producer's field that is not set.
const NONE: i32 = -1;

/// Lists the active producers of each requested partition.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeProducersRequest,
) -> Reply {
    let topics = request.topics.into_iter().map(|requested_topic| {
        let topic = server.broker.topic(TopicRef::Name(&requested_topic.name));
        let partitions = requested_topic
            .partition_indexes
            .iter()
            .map(|partition_index| {
                let topic = topic.as_ref().map_err(|error| *error);
                let replica = topic.and_then(|topic| topic.leader_partition(*partition_index));
                let partition_log =
                    replica.and_then(|replica| replica.log().map_err(|_| PartitionError::Offline));
                let outcome = partition_log
                    .as_ref()
                    .map(|_| ())
                    .map_err(ApiError::from_error);
                let (_, error_message) = ApiError::response_fields(outcome);
                PartitionResponse {
                    partition_index: *partition_index,
                    error_code: partition_log.error_code().number(),
                    error_message,
                    active_producers: partition_log.map_or_else(
                        |_| Vec::new(),
                        |log| {
                            log.active_producers()
                                .iter()
                                .map(to_producer_state)
                                .collect()
                        },
                    ),
                }
            });
        let partitions = partitions.collect();
        TopicResponse {
            name: requested_topic.name,
            partitions,
        }
    });
    let topics = topics.collect();
    Reply::Now(context.encode_response(&DescribeProducersResponse {
        topics,
        ..Default::default()
    }))
}

fn to_producer_state(producer: &ProducerEntry) -> ProducerState {
    ProducerState {
        producer_id: producer.producer_id.0,
        producer_epoch: i32::from(producer.epoch.0),
        last_sequence: producer.last_sequence.unwrap_or(NONE),
        last_timestamp: producer.last_timestamp.0,
        coordinator_epoch: producer.coordinator_epoch.unwrap_or(NONE),
        current_txn_start_offset: producer.txn_start.map_or(i64::from(NONE), |start| start.0),
    }
}
