//! Leases and settles single messages, reads them by offset, and commits or cancels half and
//! delayed messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::budget::DeliveryReservation;
use broker::queues::{QueueStats, keyed};
use broker::{NodeId, TopicImage};
use messages::owner_hash;
use records::Offset;

use crate::agent::Agent;
use crate::error::Result;
use crate::filter::Expression;
use crate::limits::CALL_TIME_MAX;
use crate::request::{Disposition, KeySeekTarget, LeaseSource, Position, Request};
use crate::stored::{self, Response, TopicAndPartition, try_reserve_memory};

/// A lease up to this long expires soon enough that it need not be released when its holder is
/// logged out.
const SHORT_LEASE: Duration = Duration::from_secs(60);

/// The parameters of a consumer's request for a lease.
pub struct LeaseOptions {
    /// Identifies the lease.
    pub token: i64,
    /// How long the lease lasts.
    pub duration: Duration,
    /// Whether the consumer may hold several messages of one key.
    pub is_sequential: bool,
    /// The maximum number of messages.
    pub max_count: usize,
    /// The group permanently skips the messages that do not match.
    pub filter: Expression,
}

/// What a producer decides about a message that consumers cannot see yet.
#[derive(Clone, Copy, Debug)]
pub enum ProducerDecision {
    /// A half message becomes visible.
    Commit,
    /// A half message is dropped.
    Rollback,
    /// A delayed message with this time is dropped.
    Recall(i64),
}

impl Agent {
    /// Fails unless the caller may read a topic as a member of a group. `queue` is the group, or
    /// one of its keyed queues.
    pub fn require_group_read(&self, queue: &str, topic: &str) -> Result<()> {
        self.require(Action::Read, Resource::group(keyed::group_of(queue)))?;
        self.require(Action::Read, Resource::topic(topic))
    }

    async fn call_leader(
        &self,
        topic_partition: &TopicAndPartition,
        request: Request,
        timeout: Duration,
    ) -> Result<Response> {
        self.gateway
            .router
            .call_leader(
                topic_partition,
                &request,
                self.gateway.router.deadlines_after(timeout),
            )
            .await
    }

    /// Charges the messages of a response to the caller's fetch quota, and returns the response.
    fn charge_fetch_quota(&self, response: Response) -> Response {
        self.charge_quota(
            QuotaKind::Fetch,
            response
                .messages
                .iter()
                .map(|message| message.record.len())
                .sum(),
        );
        response
    }

    /// Leases messages to the caller from the partitions that `node` leads.
    ///
    /// If `reservation` has no memory for them, releases them without counting a delivery, and
    /// returns an empty response with `is_early` set.
    #[env::boxed]
    pub async fn lease_messages(
        &self,
        node: NodeId,
        source: LeaseSource,
        options: LeaseOptions,
        reservation: &mut DeliveryReservation,
    ) -> Result<Response> {
        self.require_group_read(&source.group, &source.topic)?;
        let LeaseOptions {
            token,
            duration,
            is_sequential,
            max_count: count,
            filter,
        } = options;
        let router = &self.gateway.router;
        let group = source.group.clone();
        let topic = source.topic.clone();
        let is_lite = source.lite_topics.is_some();
        let may_dead_letter = self.may_dead_letter(&group);
        let request = Request::Lease {
            source,
            token,
            lease_duration: duration,
            is_sequential,
            may_dead_letter,
            count,
            filter,
        };

        // Each RocketMQ lite topic has its own queue. Their messages count against the memory
        // budget only once they are in a response.
        if is_lite {
            self.gateway
                .budget()
                .deliveries()
                .wait_for_free_memory()
                .await;
        }

        let mut response = router.call_node(node, &request, CALL_TIME_MAX).await?;
        let needs_reservation = !is_lite && !response.messages.is_empty();
        let can_deliver = if needs_reservation {
            try_reserve_memory(reservation, &mut response.messages)
        } else {
            true
        };
        if can_deliver {
            if !is_lite && duration > SHORT_LEASE {
                for message in &response.messages {
                    let topic_partition = (topic.clone(), message.partition);
                    self.release_lease_on_logout(
                        &group,
                        &topic_partition,
                        message.offset,
                        token,
                        duration,
                    );
                }
            }
            return Ok(self.charge_fetch_quota(response));
        }

        let releases = response.messages.into_iter().map(|message| {
            let topic_partition = (topic.clone(), message.partition);
            let group = group.clone();
            let offset = message.offset;
            let disposition = Disposition::Suspend(Duration::ZERO);
            let request = Request::Settle {
                topic_partition,
                group,
                offset,
                token,
                disposition,
            };
            async move { router.call_node(node, &request, CALL_TIME_MAX).await }
        });
        Box::pin(futures_util::future::join_all(Vec::from_iter(releases))).await;
        Ok(Response {
            is_early: true,
            ..Response::default()
        })
    }

    /// Reads the messages that the caller still holds under `lease_token` again, from the
    /// partitions that `node` leads. They count against the memory for deliveries and the fetch
    /// quota.
    #[env::boxed]
    pub async fn reread_leased(
        &self,
        node: NodeId,
        source: LeaseSource,
        lease_token: i64,
    ) -> Result<Response> {
        self.require_group_read(&source.group, &source.topic)?;
        let request = Request::RereadLeased {
            source: source.clone(),
            token: lease_token,
        };
        let read = || self.gateway.router.call_node(node, &request, CALL_TIME_MAX);
        Ok(self.charge_fetch_quota(
            stored::read_within_budget(
                self.new_delivery_reservation(&source.topic),
                Response::messages,
                read,
            )
            .await?,
        ))
    }

    /// Waits until the consumer's partitions on `node` may have messages to lease.
    #[env::boxed]
    pub async fn wait_for_messages(&self, node: NodeId, source: LeaseSource) -> Result<()> {
        self.require_group_read(&source.group, &source.topic)?;
        self.gateway
            .router
            .call_node(node, &Request::WaitForMessages { source }, CALL_TIME_MAX)
            .await
            .map(drop)
    }

    /// Ends or extends the lease of a message, given its offset and lease token. `queue` is the
    /// group, or one of its per-key queues.
    ///
    /// A lease that stays long is registered, so that it is released if the caller is logged out.
    /// Any other outcome cancels that registration.
    #[env::boxed]
    pub async fn settle_lease(
        &self,
        queue: Arc<str>,
        topic_partition: TopicAndPartition,
        offset: i64,
        token: i64,
        disposition: Disposition,
        timeout: Duration,
    ) -> Result<()> {
        let (topic, _) = &topic_partition;
        self.require_group_read(&queue, topic)?;
        if matches!(disposition, Disposition::Reject) {
            self.require_dead_lettering(&queue)?;
        }

        let request = Request::Settle {
            topic_partition: topic_partition.clone(),
            group: queue.clone(),
            offset,
            token,
            disposition,
        };

        self.call_leader(&topic_partition, request, timeout).await?;
        match disposition {
            Disposition::Renew(duration) if duration > SHORT_LEASE => {
                self.release_lease_on_logout(&queue, &topic_partition, offset, token, duration);
            }
            Disposition::Postpone(duration) | Disposition::Suspend(duration)
                if duration > SHORT_LEASE =>
            {
                // These dispositions continue the lease under the next token.
                self.release_lease_on_logout(
                    &queue,
                    &topic_partition,
                    offset,
                    token.saturating_add(1),
                    duration,
                );
            }
            _ => self
                .gateway
                .guard()
                .cancel_release_on_revocation(self.caller(), (&queue, &topic_partition, offset)),
        }
        Ok(())
    }

    /// Arranges for a leased message to return to its queue if an operator logs the caller out
    /// within `duration`. `token` identifies the lease.
    fn release_lease_on_logout(
        &self,
        queue: &Arc<str>,
        topic_partition: &TopicAndPartition,
        offset: i64,
        token: i64,
        duration: Duration,
    ) {
        self.gateway.guard().release_on_revocation(
            self.caller(),
            (queue, topic_partition, offset),
            duration,
            || {
                let router = Arc::downgrade(&self.gateway.router);
                let group = queue.clone();
                let topic_partition = topic_partition.clone();
                async move {
                    let Some(router) = router.upgrade() else {
                        return;
                    };
                    // A suspension of zero releases the message without counting its delivery.
                    let disposition = Disposition::Suspend(Duration::ZERO);
                    let request = Request::Settle {
                        topic_partition: topic_partition.clone(),
                        group,
                        offset,
                        token,
                        disposition,
                    };
                    // After a failure, the lease just runs out.
                    let _ = Box::pin(router.call_leader(
                        &topic_partition,
                        &request,
                        router.deadlines_after(CALL_TIME_MAX),
                    ))
                    .await;
                }
            },
        );
    }

    /// Reads up to `max_count` messages that match `filter` from `offset` on. The response's
    /// `offset` is the next one to read.
    ///
    /// `timeouts` holds how long to wait for the first message, and the timeout of the whole call.
    #[env::boxed]
    pub async fn pull(
        &self,
        topic_partition: TopicAndPartition,
        offset: i64,
        max_count: usize,
        filter: Expression,
        timeouts: (Duration, Duration),
    ) -> Result<Response> {
        let (max_wait, timeout) = timeouts;
        let (topic, _) = &topic_partition;
        self.require(Action::Read, Resource::topic(topic))?;
        let timeout = self.wait_for_quota(QuotaKind::Fetch, timeout).await?;
        // Leave a tenth of the timeout for the response.
        let max_wait = max_wait.min(timeout * 9 / 10);
        let request = Request::Pull {
            topic_partition: topic_partition.clone(),
            offset,
            count: max_count,
            filter,
            wait: max_wait,
        };
        let read = || self.call_leader(&topic_partition, request.clone(), timeout);
        let response = stored::read_within_budget(
            self.new_delivery_reservation(topic),
            Response::messages,
            read,
        )
        .await?;

        // The ACLs may have changed during the wait.
        self.require(Action::Read, Resource::topic(topic))?;
        Ok(self.charge_fetch_quota(response))
    }

    /// Asks the partition's leader for the offset of a position (start, end or timestamp).
    #[env::boxed]
    pub async fn resolve_offset(
        &self,
        topic_partition: TopicAndPartition,
        position: Position,
        timeout: Duration,
    ) -> Result<i64> {
        let (topic, _) = &topic_partition;
        self.require_visible(Resource::topic(topic))?;
        let request = Request::ResolveOffset {
            topic_partition: topic_partition.clone(),
            position,
        };
        Ok(self
            .call_leader(&topic_partition, request, timeout)
            .await?
            .offset)
    }

    /// Moves a group's position for one key (a RocketMQ lite topic) to `start`, in the partition
    /// that the key hashes to.
    #[env::boxed]
    pub async fn seek_key(
        &self,
        group: Arc<str>,
        topic: &TopicImage,
        key: Arc<str>,
        start: KeySeekTarget,
        timeout: Duration,
    ) -> Result<()> {
        self.require_group_read(&group, &topic.name)?;
        let topic_partition = (
            topic.name.clone(),
            client::partition_for_key(key.as_bytes(), topic.partitions.len()),
        );
        self.call_leader(
            &topic_partition,
            Request::Seek {
                topic_partition: topic_partition.clone(),
                group,
                key,
                start,
            },
            timeout,
        )
        .await
        .map(drop)
    }

    /// Stores that a group reads a topic by key.
    #[env::boxed]
    pub async fn mark_keyed(&self, group: &Arc<str>, topic: &TopicImage) -> Result<()> {
        self.require_group_read(group, &topic.name)?;
        Ok(self
            .gateway
            .broker
            .queues()
            .mark_keyed(group, topic.id)
            .await?)
    }

    /// Whether a group reads a topic by key.
    #[env::boxed]
    pub async fn is_keyed(&self, group: &Arc<str>, topic: &TopicImage) -> Result<bool> {
        self.require_group_read(group, &topic.name)?;
        Ok(self
            .gateway
            .broker
            .queues()
            .is_keyed(group, topic.id)
            .await?)
    }

    /// Gets the stats of a group's queues, given their start offsets and lags. Omits the topics
    /// that the caller may not describe.
    #[env::boxed]
    pub async fn queue_stats(
        &self,
        group: &str,
        mut queues: Vec<(TopicAndPartition, (Offset, i64))>,
    ) -> Result<BTreeMap<TopicAndPartition, QueueStats>> {
        self.require_visible(Resource::group(group))?;
        queues.retain(|((topic, _), _)| self.is_allowed(Action::Describe, Resource::topic(topic)));
        Ok(self
            .gateway
            .broker
            .queues()
            .count_queues(group, queues)
            .await)
    }

    /// Decides about one of the caller's messages that consumers cannot see yet. It commits or
    /// rolls back a RocketMQ half (transactional) message, or cancels a delayed message, which
    /// RocketMQ calls a recall.
    #[env::boxed]
    pub async fn resolve_pending_message(
        &self,
        topic_partition: TopicAndPartition,
        offset: i64,
        message_id: &str,
        decision: ProducerDecision,
        timeout: Duration,
    ) -> Result<()> {
        let (topic, _) = &topic_partition;
        self.require_topic_change(Action::Write, topic)?;
        let message_id = message_id.to_owned();
        let commits = matches!(decision, ProducerDecision::Commit);
        let request = match decision {
            ProducerDecision::Recall(deliver_at_ms) => Request::CancelDelayedMessage {
                topic_partition: topic_partition.clone(),
                offset,
                message_id,
                deliver_at_ms,
            },
            ProducerDecision::Commit | ProducerDecision::Rollback => Request::EndHalfMessage {
                topic_partition: topic_partition.clone(),
                offset,
                message_id,
                commits,
            },
        };

        // With authentication, the leader checks that the message is the caller's own.
        let request = match self.authenticated_caller() {
            Some(caller) => Request::AsOwner {
                owner: owner_hash(caller),
                task: Box::new(request),
            },
            _ => request,
        };
        self.call_leader(&topic_partition, request, timeout)
            .await
            .map(drop)
    }
}
