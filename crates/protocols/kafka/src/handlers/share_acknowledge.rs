//! ShareAcknowledge (79), versions 1 and 2: accepts, releases, rejects or renews records of a share
//! group.
//!
//! The acknowledgements for one partition are applied all or not at all. The response waits until
//! they are stored.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};

use super::brokers::BrokerEndpoint;
use super::new_leaders::LeaderHints;
use super::share_fields::{
    Acknowledgements, group_by_topic, leader_hint, lock_timeout_ms, share_partition_id,
};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;
use crate::share_sessions::{CLOSING_EPOCH, OPENING_EPOCH};

/// Applies a share consumer's acknowledgements, and responds once they are stored. The closing
/// epoch also ends its share session.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ShareAcknowledgeRequest,
) -> Reply {
    let group = request.group_id.as_deref();
    let member = request.member_id.as_deref();
    let session = match request.share_session_epoch {
        OPENING_EPOCH => Err(ApiError::new(
            ErrorCode::InvalidShareSessionEpoch,
            "Only a fetch opens a session.",
        )),
        epoch => server
            .share_sessions
            .advance(&server.broker, group, member, epoch, &context),
    };

    let mut response = ShareAcknowledgeResponse::default();
    let consumer = match session {
        Ok(consumer) => consumer,
        Err(api_error) => {
            (response.error_code, response.error_message) =
                ApiError::response_fields(Err(api_error));
            return Reply::Now(context.encode_response(&response));
        }
    };

    let mut acknowledgements = Acknowledgements::default();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches = batches.map(|batch| {
                (
                    batch.first_offset,
                    batch.last_offset,
                    &*batch.acknowledge_types,
                )
            });
            acknowledgements.add(
                share_partition_id(topic.topic_id, partition.partition_index),
                batches,
            );
        }
    }

    let persisted =
        acknowledgements.apply(&server.broker, &context, &consumer, request.is_renew_ack);
    if request.share_session_epoch == CLOSING_EPOCH {
        consumer.close();
    }

    response.acquisition_lock_timeout_ms = lock_timeout_ms(&server.broker, &consumer);
    let server = server.clone();
    Reply::later(async move {
        let outcomes = persisted.await;
        let mut leaders = LeaderHints::new(&server);
        let partitions = outcomes.into_iter().map(|(id, outcome)| {
            let (error_code, error_message) = ApiError::response_fields(outcome);
            let (leader_id, leader_epoch) = leader_hint(&mut leaders, id, error_code);
            let current_leader = LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
            };
            (
                id,
                PartitionData {
                    partition_index: id.partition,
                    error_code,
                    error_message,
                    current_leader,
                },
            )
        });

        let topic = |(topic_id, partitions)| ShareAcknowledgeTopicResponse {
            topic_id,
            partitions,
        };
        response.responses = group_by_topic(partitions).map(topic).collect();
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
        response.node_endpoints = leaders.into_endpoints().into_iter().map(endpoint).collect();
        context.encode_response(&response)
    })
}
