//! Answers the requests of other nodes: at the leader of a partition, the coordinator of a group, or the node of a client.

use std::sync::{Arc, OnceLock, Weak};

use broker::groups::member_list::Call;
use broker::groups::{GroupError, GroupReply, GroupRequest};
use gateway::{Kind, Remote, Response, Result, TopicAndPartition, unavailable};
use parking_lot::Mutex;

use super::rpc::{Bounds, CheckRequest, Checker, NodeReply, NodeRequest, NotificationSink};
use super::trace::Trace;

/// What a node keeps for RocketMQ.
pub(crate) struct Driver {
    pub remote: Arc<Remote>,
    pub trace: Trace,
    /// The servers whose producers are asked about open transactions.
    pub checkers: Mutex<Vec<Weak<dyn Checker>>>,
    /// The server whose consumers pull.
    pub notification_sink: OnceLock<Weak<dyn NotificationSink>>,
}

impl Driver {
    /// Carries out a request that a node's RocketMQ front end has sent to this node.
    pub(crate) async fn answer(
        self: Arc<Driver>,
        ask: NodeRequest,
        validity: gateway::link::Validity,
    ) -> Result<NodeReply> {
        Ok(match ask {
            NodeRequest::MemberList(group, call) => {
                Box::pin(self.call_member_list(group, call)).await?
            }
            NodeRequest::Pull(pull) => {
                let read =
                    async || Ok(NodeReply::Pulled(self.remote.read_led(pull.clone()).await?));
                self.remote.router.relays().read(validity.sender, NodeReply::messages, read).await?
            }
            NodeRequest::Bounds(place) => Box::pin(self.bounds(place)).await?,
            NodeRequest::Notify(notification) => NodeReply::Delivered(
                self.notification_sink
                    .get()
                    .and_then(Weak::upgrade)
                    .is_some_and(|it| it.deliver(notification)),
            ),
        })
    }

    /// Passes a half message to a producer on this node, through any front end. Fails if there is none.
    pub(crate) async fn ask_producer(
        self: Arc<Driver>,
        CheckRequest { topic, half, only_proven }: CheckRequest,
    ) -> Result<Response> {
        let checkers: Vec<_> = self.checkers.lock().iter().filter_map(Weak::upgrade).collect();
        for checker in checkers {
            if checker.ask(&topic, &half, only_proven).await {
                return Ok(Response::default());
            }
        }
        Err(unavailable("no producer"))
    }

    /// Passes a call about a classic group's member list to the coordinator, and words its refusals for RocketMQ's clients.
    async fn call_member_list(&self, group: Arc<str>, call: Call) -> Result<NodeReply> {
        let request =
            GroupRequest::MemberList { group_id: group.to_string(), call: Box::new(call) };
        let GroupReply::MemberList(outcome) = self.remote.drivers.groups.request(request).await
        else {
            unreachable!("a call to a member list got the reply of another request");
        };
        outcome.map(NodeReply::MemberList).map_err(|error| match error {
            GroupError::InconsistentGroupProtocol => Kind::BadGroup.because(format_args!(
                "Kafka consumers or RocketMQ 5 clients use the group {group}; take another name"
            )),
            GroupError::GroupMaxSizeReached => Kind::TooLarge
                .because(format_args!("the group {group} has too many members or subscriptions")),
            other => other.into(),
        })
    }

    /// The log start offset, the last stable offset and the size of a partition that this node leads.
    async fn bounds(&self, place: TopicAndPartition) -> Result<NodeReply> {
        let partition = self.remote.led(&place)?;
        Kind::Unavailable
            .unless(partition.knows_high_watermark(), "the new leader is not ready")?;
        let end = self.remote.replicas.stable_end(&partition).await.map_err(unavailable)?.0;
        let start = partition.log_start().0.min(end);
        let bytes = self.remote.replicas.cold_reads.run(move || partition.size_bytes()).await;
        Ok(NodeReply::Bounds(Bounds {
            start,
            end,
            bytes: bytes.map_err(unavailable)?.map_err(unavailable)?,
        }))
    }
}
