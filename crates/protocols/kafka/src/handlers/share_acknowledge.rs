//! ShareAcknowledge (79), versions 1 and 2: accepts, releases, rejects or renews records of a share group.
//!
//! The acknowledgements for one partition are applied all or not at all. The response waits until they are stored.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};

use super::brokers::Node;
use super::new_leaders::NewLeaders;
use super::share_fields::{Acknowledgements, by_topic, lock_timeout_ms, new_leader, queue_id};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::share_sessions::{CLOSING, OPENING};
use crate::shared::Shared;

/// Applies a share consumer's acknowledgements, and answers once they are stored. The closing epoch also ends its session.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ShareAcknowledgeRequest) -> Reply {
    let group = request.group_id.as_deref();
    let member = request.member_id.as_deref();
    let session = match request.share_session_epoch {
        OPENING => {
            Err(Fault::new(ErrorCode::InvalidShareSessionEpoch, "Only a fetch opens a session."))
        }
        epoch => shared.share_sessions.advance(&shared.broker, group, member, epoch, &call),
    };

    let mut response = ShareAcknowledgeResponse::default();
    let consumer = match session {
        Ok(consumer) => consumer,
        Err(fault) => {
            (response.error_code, response.error_message) = Fault::fields(Err(fault));
            return Reply::Now(call.answer(&response));
        }
    };

    let mut acknowledgements = Acknowledgements::default();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, &*it.acknowledge_types));
            acknowledgements.add(queue_id(topic.topic_id, partition.partition_index), batches);
        }
    }

    let stored = acknowledgements.apply(&shared.broker, &call, &consumer, request.is_renew_ack);
    if request.share_session_epoch == CLOSING {
        consumer.close();
    }

    response.acquisition_lock_timeout_ms = lock_timeout_ms(&shared.broker, &consumer);
    let shared = shared.clone();
    Reply::later(async move {
        let outcomes = stored.await;
        let mut leaders = NewLeaders::new(&shared);
        let partitions = outcomes.into_iter().map(|(id, outcome)| {
            let (error_code, error_message) = Fault::fields(outcome);
            let (leader_id, leader_epoch) = new_leader(&mut leaders, id, error_code);
            let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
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

        let topic = |(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions };
        response.responses = by_topic(partitions).map(topic).collect();
        let endpoint =
            |Node { id, host, port, rack, .. }| NodeEndpoint { node_id: id, host, port, rack };
        response.node_endpoints = leaders.into_nodes().into_iter().map(endpoint).collect();
        call.answer(&response)
    })
}
