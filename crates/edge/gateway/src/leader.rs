//! Performs requests on this node, as the leader of a partition or the coordinator of a group.

mod finding;
mod following;
mod groups;
mod lite;
mod reading;
mod schemas;
mod transacting;
mod writing;

use std::sync::Arc;
use std::time::Duration;

use broker::groups::delay::HalfOutcome;
use broker::groups::queue::{LastAttempt, Lease};
use broker::{Drivers, Node, Partition, Replicas, TopicImage, TopicRef};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::error::{Kind, Result};
use crate::relays::ResponsePools;
use crate::request::{Pull, Read, Request};
use crate::stored::{Delivery, Response, TopicAndPartition};

/// Whether a batch is part of a transaction.
#[derive(Clone, Copy)]
enum AppendKind {
    Idempotent,
    Transactional,
}

impl Delivery {
    /// Converts a flag such as the `is_delayed` field of a request.
    #[must_use]
    pub fn from_delayed(is_delayed: bool) -> Delivery {
        if is_delayed {
            Delivery::Delayed
        } else {
            Delivery::Immediate
        }
    }
}

/// Whether an earlier attempt of a request may have taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Retry,
}

/// The message that a request expects at an offset.
struct ExpectedMessage {
    id: String,
    /// `None` accepts any owner.
    owner: Option<String>,
}

/// Serves gateway requests on this node, as the leader of a partition or the coordinator of a
/// group.
pub(crate) struct RequestHandler {
    pub node: Arc<Node>,
    pub replicas: Arc<Replicas>,
    pub drivers: Arc<Drivers>,
    pub response_pools: ResponsePools,
    /// Wakes the consumers that wait for lite topics, because a group has moved in one.
    key_seeks: tokio::sync::Notify,
}

/// Looks a topic up by name in the node's metadata.
pub(crate) fn find_topic(node: &Node, name: &str) -> Result<Arc<TopicImage>> {
    let topic = node.image().topic(name).cloned();
    topic.ok_or_else(|| Kind::NoTopic.error(format_args!("there is no topic {name}")))
}

impl RequestHandler {
    pub(crate) fn new(
        node: Arc<Node>,
        replicas: Arc<Replicas>,
        drivers: Arc<Drivers>,
    ) -> RequestHandler {
        RequestHandler {
            response_pools: ResponsePools::new(replicas.clone()),
            key_seeks: tokio::sync::Notify::new(),
            node,
            replicas,
            drivers,
        }
    }

    /// Registers the handlers for the requests that gateways send to this node, such as appends and
    /// reads.
    pub(crate) fn register_handlers(self: &Arc<RequestHandler>) {
        let link = self.node.link();
        link.serve(self, |handler, request, context| {
            handler.handle_request(request, context.sender)
        });
        link.serve(
            self,
            async |handler: Arc<RequestHandler>, request: Read, context: link::Validity| {
                let read = || handler.clone().read_committed(request.clone());
                handler
                    .response_pools
                    .read(context.sender, Response::messages, read)
                    .await
            },
        );
        link.serve(self, |handler, request, _| {
            handler.append_unless_conflict(request)
        });
        link.serve(self, async |handler: Arc<RequestHandler>, request, _| {
            handler.find_batches(&request)
        });
        link.serve(self, |handler, request, _| handler.await_records(request));
        link.serve(self, |handler, request, _| {
            handler.search_partition(request)
        });
        link.serve(self, |handler, request, _| {
            handler.handle_transaction_step(request)
        });
    }

    /// Handles a request of the node `sender`. Requests that return messages are limited by the
    /// memory pool for responses to that node.
    async fn handle_request(
        self: Arc<RequestHandler>,
        request: Request,
        sender: broker::NodeId,
    ) -> Result<Response> {
        match request {
            Request::Pull { .. } | Request::RereadLeased { .. } => {
                let read = || self.dispatch(None, request.clone());
                Box::pin(self.response_pools.read(sender, Response::messages, read)).await
            }
            // A lease changes state, so unlike a read it cannot be dropped and repeated when memory
            // is short.
            Request::Lease { .. } => {
                // The async block defers the start of the lease's duration until memory is
                // available.
                let acquire = async { self.dispatch(None, request).await };
                Box::pin(self.response_pools.lease(sender, acquire)).await
            }
            _ => self.dispatch(None, request).await,
        }
    }

    fn now(&self) -> Duration {
        self.node.env.clock.monotonic()
    }

    /// Looks up a partition. Fails unless this node leads it.
    pub(crate) fn leader_partition(
        &self,
        topic_partition: &TopicAndPartition,
    ) -> Result<Arc<Partition>> {
        let (topic, partition_index) = topic_partition;
        Ok(self
            .replicas
            .topic(TopicRef::Name(topic))?
            .leader_partition(*partition_index)?)
    }

    /// Dispatches a request to its handler. With an `owner`, a request that ends a half message or
    /// cancels a delayed one touches only that owner's message.
    fn dispatch(&self, owner: Option<String>, request: Request) -> BoxFuture<'_, Result<Response>> {
        match request {
            Request::AsOwner {
                owner,
                task: inner_request,
            } => self.dispatch(Some(owner), *inner_request),
            Request::Store {
                topic_partition,
                topic,
                batch,
                is_delayed,
            } => self
                .append(
                    topic_partition,
                    Some(topic),
                    batch,
                    Delivery::from_delayed(is_delayed),
                    AppendKind::Idempotent,
                )
                .boxed(),
            Request::PrepareHalfMessage {
                topic_partition,
                batch,
                check_after_ms,
            } => self
                .prepare_half_message(topic_partition, batch, check_after_ms, Attempt::First)
                .boxed(),
            Request::RetryHalfMessage {
                topic_partition,
                batch,
                check_after_ms,
            } => self
                .prepare_half_message(topic_partition, batch, check_after_ms, Attempt::Retry)
                .boxed(),
            Request::EndHalfMessage {
                topic_partition,
                offset,
                message_id,
                commits,
            } => {
                let decision = if commits {
                    HalfOutcome::Committed
                } else {
                    HalfOutcome::RolledBack
                };
                self.end_half_message(
                    topic_partition,
                    offset,
                    ExpectedMessage {
                        id: message_id,
                        owner,
                    },
                    decision,
                )
                .boxed()
            }
            Request::CancelDelayedMessage {
                topic_partition,
                offset,
                message_id,
                deliver_at_ms,
            } => self
                .recall_delayed_message(
                    topic_partition,
                    offset,
                    ExpectedMessage {
                        id: message_id,
                        owner,
                    },
                    deliver_at_ms,
                )
                .boxed(),
            Request::Lease {
                source,
                token,
                lease_duration,
                is_sequential,
                may_dead_letter,
                count,
                filter,
            } => {
                let last_attempt = if may_dead_letter {
                    LastAttempt::Counts
                } else {
                    LastAttempt::Repeats
                };
                let until = self.now().saturating_add(lease_duration);
                let lease = if is_sequential {
                    Lease::sequential(token, until)
                } else {
                    Lease::new(token, until)
                };
                self.lease_messages(source, lease.with_last_attempt(last_attempt), count, filter)
                    .boxed()
            }
            Request::RereadLeased { source, token } => self.reread_leased(source, token).boxed(),
            Request::WaitForMessages { source } if source.lite_topics.is_some() => {
                self.wait_for_lite_topics(source).boxed()
            }
            Request::WaitForMessages { source } => self.wait_for_messages(source).boxed(),
            Request::Seek {
                topic_partition,
                group,
                key,
                start,
            } => self.seek_key(topic_partition, group, key, start).boxed(),

            Request::Settle {
                topic_partition,
                group,
                offset,
                token,
                disposition,
            } => self
                .settle_lease(topic_partition, group, offset, token, disposition)
                .boxed(),
            Request::Pull {
                topic_partition,
                offset,
                count,
                filter,
                wait,
            } => self
                .pull(Pull {
                    topic_partition,
                    offset,
                    count,
                    bytes: usize::MAX,
                    filter,
                    wait,
                })
                .boxed(),
            Request::ResolveOffset {
                topic_partition,
                position,
            } => self.resolve_offset(topic_partition, position).boxed(),
            Request::RegisterShareTopic { group, topic } => {
                self.register_share_topic(group, topic).boxed()
            }
            Request::CommitOffset {
                group,
                topic_partition,
                offset,
            } => self.commit_offset(group, topic_partition, offset).boxed(),
            Request::FetchOffset {
                group,
                topic_partition,
            } => self.fetch_offset(group, topic_partition).boxed(),
        }
    }
}
