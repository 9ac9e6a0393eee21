//! Handles the requests of other nodes: at the leader of a partition, the coordinator of a group,
//! or the node of a client.

use std::sync::{Arc, OnceLock, Weak};

use broker::groups::member_list::MemberListRequest;
use broker::groups::{GroupError, GroupReply, GroupRequest};
use gateway::{InternalClient, Kind, Response, Result, TopicAndPartition, unavailable};
use parking_lot::Mutex;

use super::rpc::{
    CheckRequest, NodeReply, NodeRequest, NotificationSink, PartitionBounds, ProducerFilter,
    TransactionChecker,
};
use super::trace::Trace;

/// What a node keeps for RocketMQ.
pub(crate) struct Driver {
    pub internal_client: Arc<InternalClient>,
    pub trace: Trace,
    /// The servers whose producers are asked about open transactions.
    pub transaction_checkers: Mutex<Vec<Weak<dyn TransactionChecker>>>,
    /// The server whose consumers pull.
    pub notification_sink: OnceLock<Weak<dyn NotificationSink>>,
}

impl Driver {
    /// Handles a RocketMQ request from a node of the cluster, as group coordinator, partition
    /// leader or host of a client's connection.
    pub(crate) async fn handle_node_request(
        self: Arc<Driver>,
        request: NodeRequest,
        validity: gateway::link::Validity,
    ) -> Result<NodeReply> {
        Ok(match request {
            NodeRequest::MemberList(group, call) => {
                Box::pin(self.call_member_list(group, call)).await?
            }
            NodeRequest::Pull(pull) => {
                let read = async || {
                    Ok(NodeReply::Pulled(
                        self.internal_client
                            .read_leader_partition(pull.clone())
                            .await?,
                    ))
                };
                // The messages count against the memory for reads that are relayed to the sending
                // node.
                self.internal_client
                    .router
                    .response_pools()
                    .read(validity.sender, NodeReply::messages, read)
                    .await?
            }
            NodeRequest::Bounds(topic_partition) => {
                Box::pin(self.partition_bounds(topic_partition)).await?
            }
            NodeRequest::Notify(notification) => NodeReply::Delivered(
                self.notification_sink
                    .get()
                    .and_then(Weak::upgrade)
                    .is_some_and(|sink| sink.deliver(notification)),
            ),
        })
    }

    /// Sends a transaction check for a half (uncommitted) message to a producer on this node,
    /// through the gRPC or the Remoting listener. Fails if there is none.
    pub(crate) async fn handle_check_request(
        self: Arc<Driver>,
        CheckRequest {
            topic,
            half_message,
            requires_checker,
        }: CheckRequest,
    ) -> Result<Response> {
        let filter = if requires_checker {
            ProducerFilter::WithChecker
        } else {
            ProducerFilter::Any
        };
        let checkers: Vec<_> = self
            .transaction_checkers
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        for checker in checkers {
            if checker.send_check(&topic, &half_message, filter).await {
                return Ok(Response::default());
            }
        }
        Err(unavailable("no producer"))
    }

    /// Passes a membership, lock or commit request of a classic RocketMQ consumer group to this
    /// node's group coordinator. Rewords its errors for RocketMQ's clients.
    async fn call_member_list(
        &self,
        group: Arc<str>,
        call: MemberListRequest,
    ) -> Result<NodeReply> {
        let request = GroupRequest::MemberList {
            group_id: group.to_string(),
            call: Box::new(call),
        };
        let GroupReply::MemberList(outcome) =
            self.internal_client.drivers.groups.request(request).await
        else {
            unreachable!("a call to a member list got the reply of another request");
        };
        outcome
            .map(NodeReply::MemberList)
            .map_err(|error| match error {
                GroupError::InconsistentGroupProtocol => Kind::BadGroup.error(format_args!(
                    "Kafka consumers or RocketMQ 5 clients use the group {group}; take another name"
                )),
                GroupError::GroupMaxSizeReached => Kind::TooLarge.error(format_args!(
                    "the group {group} has too many members or subscriptions"
                )),
                other => other.into(),
            })
    }

    /// The log start offset, the last stable offset and the size of a partition that this node
    /// leads.
    async fn partition_bounds(&self, topic_partition: TopicAndPartition) -> Result<NodeReply> {
        let partition = self.internal_client.leader_partition(&topic_partition)?;
        // A new leader may not know yet how far its log is committed, and would report too low an
        // end.
        Kind::Unavailable.ensure(
            partition.is_high_watermark_current(),
            "the new leader is not ready",
        )?;
        let end = self
            .internal_client
            .replicas
            .last_stable_offset(&partition)
            .await
            .map_err(unavailable)?
            .0;
        let start = partition.log_start().0.min(end);
        let bytes = self
            .internal_client
            .replicas
            .cold_reads
            .run(move || partition.size_bytes())
            .await;
        Ok(NodeReply::Bounds(PartitionBounds {
            start,
            end,
            bytes: bytes.map_err(unavailable)?.map_err(unavailable)?,
        }))
    }
}
