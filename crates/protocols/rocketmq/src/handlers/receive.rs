//! ReceiveMessage. It ignores the queue that the client names, and takes from any partition of the
//! topic.
//!
//! The handler waits at all leaders at once, but leases at one after the other. So it never holds
//! messages that it does not deliver. A leader wakes its waiting consumers in turn.

use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind};
use broker::budget::DeliveryReservation;
use broker::config::ConsumeOrder;
use broker::{NodeId, TopicImage};
use env::clock::{sleep, timeout};
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use gateway::{Expression, Kind, LeaseOptions, LeaseSource, LiteTopics, Response, StoredRecord};
use tokio::sync::watch;

use super::lite;
use crate::call::Call;
use crate::driver::trace::TraceEvent;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, ID_BYTES_MAX, INVISIBLE_MAX, INVISIBLE_MIN, LONG_POLL_MAX};
use crate::message::{MessageGroupKeys, to_message};
use crate::proto::{ReceiveRequest, ReceiveResponse, Time};
use crate::sessions::table::{AutoRenewedLease, ReceiveAttempt};
use crate::status::{Code, Result, Status};

/// How long a leader may take for a lease.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before a leader that has failed is asked again.
const FAILURE_BACKOFF: Duration = Duration::from_millis(200);

/// The pause after a wait that ended for nothing.
const EMPTY_WAKEUP_BACKOFF: Duration = Duration::from_millis(2);

/// A checked request for messages.
struct ValidatedReceive<'a> {
    call: &'a Call,
    request: &'a ReceiveRequest,
    group: Arc<str>,
    topic: Arc<str>,
    lite_topics: Option<watch::Receiver<LiteTopics>>,
    order: ConsumeOrder,
    filter: Expression,
    max_messages: usize,
    invisible_for: Duration,
}

type LeasedMessages = Option<(ReceiveAttempt, Vec<StoredRecord>)>;

/// Handles ReceiveMessage. A retried request gets the messages of its earlier attempt again.
/// Otherwise this leases new messages, which hides them from the group's other consumers for a
/// time.
pub(crate) async fn handle(call: &Call, request: ReceiveRequest) -> Result<Vec<ReceiveResponse>> {
    let receive = ValidatedReceive::new(call, &request).await?;
    call.agent
        .wait_for_quota(QuotaKind::Fetch, call.time_left())
        .await?;
    let mut leased = receive.replay_earlier_attempt().await?;
    if leased.is_none() {
        leased = receive.long_poll().await?;
    }
    let (attempt, messages) =
        leased.ok_or_else(|| Code::NoMessage.with_message("no new message"))?;
    receive.build_responses(attempt, &messages)
}

/// Validates the batch size that a client asks for, and caps it at `BATCH_MAX`.
pub(super) fn validate_batch_size(requested: i32) -> Result<usize> {
    Code::BadRequest.ensure(requested > 0, "the batch size must be positive")?;
    Ok(usize::try_from(requested).unwrap_or(1).min(BATCH_MAX))
}

impl<'a> ValidatedReceive<'a> {
    /// Checks the permissions and limits of a ReceiveMessage request, and combines it with the
    /// settings of its group. The *invisible duration* is how long delivered messages stay hidden
    /// from other consumers.
    async fn new(call: &'a Call, request: &'a ReceiveRequest) -> Result<ValidatedReceive<'a>> {
        let group = call.authorized_group(&request.group)?;
        let topic = call.authorized_topic(&request.queue.topic, Action::Read)?;
        let settings = call.server.gateway.group_settings(&group);
        // A push consumer leaves the renewal to the broker, so the group's lock duration applies.
        let invisible_for = if request.auto_renew {
            settings.leases.record_lock_duration
        } else {
            request.invisible_for.duration()
        };
        Code::BadInvisibleTime.ensure(
            (INVISIBLE_MIN..=INVISIBLE_MAX).contains(&invisible_for),
            "the invisible duration must be 1 second to 12 hours",
        )?;
        Code::BadRequest.ensure(
            request.attempt_id.len() <= ID_BYTES_MAX,
            "the attempt id is too long",
        )?;

        let filter = request.filter.validate()?;
        let count = validate_batch_size(request.batch_size)?;
        Ok(ValidatedReceive {
            call,
            request,
            lite_topics: lite::watch_lite_topics(call, &group, &topic).await?,
            group,
            topic: topic.name.clone(),
            order: settings.consume_order,
            filter,
            max_messages: count,
            invisible_for,
        })
    }

    /// If the client is retrying a ReceiveMessage whose response was lost, fetches again the
    /// messages that the first attempt has leased (locked for this consumer). `None` if there are
    /// none. A leader that fails or times out counts as having none.
    async fn replay_earlier_attempt(&self) -> Result<LeasedMessages> {
        let replays = self.earlier_attempts()?.into_iter().map(async |attempt| {
            let request =
                self.call
                    .agent
                    .reread_leased(attempt.node, attempt.source.clone(), attempt.token);
            let response = timeout(LEADER_TIMEOUT, request).await;
            (
                attempt,
                response
                    .and_then(gateway::Result::ok)
                    .unwrap_or_default()
                    .messages,
            )
        });
        let results = futures_util::future::join_all(Vec::from_iter(replays)).await;
        Ok(results
            .into_iter()
            .find(|(_, messages)| !messages.is_empty()))
    }

    /// The token that identifies the owner of this request's leases, the temporary locks on the
    /// messages that it delivers.
    ///
    /// It is a hash of the client's attempt id, so that a retry finds the same leases at any node.
    /// Without an attempt id it is random.
    fn lease_token(&self) -> i64 {
        let agent = &self.call.agent;
        let bits = match self.request.attempt_id.as_str() {
            "" => self.call.server.gateway.env().random.next_u64(),
            id => {
                let key =
                    agent.idempotency_key(format!("{}\0{id}", agent.client_id()).as_bytes(), 0);
                u64::from_be_bytes(
                    key.partitioning_seed()
                        .first_chunk()
                        .copied()
                        .unwrap_or_default(),
                )
            }
        };
        // The token must be positive. The shift keeps it far from overflowing, because each
        // extension of a lease increments it.
        1 + (bits >> 2).cast_signed()
    }

    /// Returns the earlier ReceiveMessage attempts that this request may be a retry of, as it has
    /// the same attempt id. Their messages are still leased (locked) for this consumer, and can be
    /// delivered again.
    ///
    /// Also records the consumer's filter in its session, for admin tools.
    fn earlier_attempts(&self) -> Result<Vec<ReceiveAttempt>> {
        let session = self.call.touch_session()?;
        let session = &mut *session.lock();
        let subscription = self.call.subscription(session, &self.group, &self.topic)?;

        let filter_text = match self.filter.expression.trim() {
            "*" => "",
            filter_text => filter_text,
        };
        let filter_text = &filter_text[..filter_text.floor_char_boundary(ID_BYTES_MAX)];
        // The filter is unset until the session's first request for this topic.
        let is_first_request = subscription.filter.is_none();
        if subscription.filter.as_deref() != Some(filter_text) {
            subscription.filter = Some(filter_text.into());
        }
        if is_first_request && !self.request.attempt_id.is_empty() {
            // The client may come from a node that has failed, so any leader may have its leases.
            let lite_topics = self
                .lite_topics
                .as_ref()
                .map(|topics| topics.borrow().clone());
            let (id, token) = (&self.request.attempt_id, self.lease_token());
            let topic = self.call.server.topic(&self.topic)?;
            let sources = self.partitions_by_leader(&topic, lite_topics.as_ref());
            return Ok(sources
                .into_iter()
                .map(|(node, source)| ReceiveAttempt {
                    id: id.clone(),
                    node,
                    source,
                    token,
                })
                .collect());
        }

        let attempt = subscription
            .last_attempt
            .as_ref()
            .filter(|attempt| attempt.id == self.request.attempt_id)
            .cloned();
        if let Some(attempt) = &attempt {
            // Stop renewing these leases. If the replay fails, no consumer has the messages, and
            // their leases must expire.
            session
                .auto_renewed_leases
                .retain(|receipt, _| receipt.token != attempt.token);
        }
        Ok(attempt.into_iter().collect())
    }

    /// Leases messages for the consumer. While there are none, waits at all partition leaders.
    /// Returns `None` when the long poll ends.
    async fn long_poll(&self) -> Result<LeasedMessages> {
        let server = &self.call.server;
        let wait = self
            .request
            .long_poll
            .as_ref()
            .map_or(LONG_POLL_MAX, Time::duration);
        let deadline = server.now() + wait.min(LONG_POLL_MAX).min(self.call.time_left());
        let mut has_waited = false;
        let mut lite_topics = self.lite_topics.clone();
        let mut reservation = self.call.agent.new_delivery_reservation(&self.topic);
        let mut ready_leader = None;
        loop {
            let topic = server.topic(&self.topic)?;
            let subscribed = lite_topics
                .as_mut()
                .map(|topics| topics.borrow_and_update().clone());
            let mut sources = self.partitions_by_leader(&topic, subscribed.as_ref());
            // The other consumers of that leader wait until this one has used its turn.
            if self.order != ConsumeOrder::Priority {
                sources.sort_by_key(|(node, _)| Some(*node) != ready_leader);
            }
            if let Some(leased) = self.lease_from_leaders(&sources, &mut reservation).await? {
                return Ok(Some(leased));
            }

            // Hold no delivery memory while waiting. If the lease was denied memory, wait for that
            // first.
            reservation.force_resize(0);
            if reservation.is_pending() {
                match timeout(
                    deadline.saturating_sub(server.now()),
                    reservation.wait_for_memory(),
                )
                .await
                {
                    Some(()) => continue,
                    None => return Ok(None),
                }
            }

            // The last wakeup brought no messages, so avoid a busy loop.
            if has_waited {
                sleep(EMPTY_WAKEUP_BACKOFF).await;
            }
            has_waited = true;

            let subscription_changed =
                OptionFuture::from(lite_topics.as_mut().map(watch::Receiver::changed));
            ready_leader = tokio::select! {
                leader = self.wait_at_leaders(sources) => leader,
                () = server.gateway.wait_for_topic_change(&topic) => None,
                Some(Ok(())) = subscription_changed => None,
                () = sleep(deadline.saturating_sub(server.now())) => return Ok(None),
            };
            if server.now() >= deadline {
                return Ok(None);
            }
        }
    }

    /// Waits until a leader may have messages for this consumer, and returns that leader. Returns
    /// `None` a while after one has failed, so that it is asked again.
    async fn wait_at_leaders(&self, sources: Vec<(NodeId, LeaseSource)>) -> Option<NodeId> {
        let wait_at = async |(node, source)| {
            if self
                .call
                .agent
                .wait_for_messages(node, source)
                .await
                .is_ok()
            {
                return Some(node);
            }
            sleep(FAILURE_BACKOFF).await;
            None
        };
        let mut waits: FuturesUnordered<_> = sources.into_iter().map(wait_at).collect();
        match waits.next().await {
            Some(leader) => leader,
            // No partition has a leader. An election changes the topic.
            None => std::future::pending().await,
        }
    }

    /// Groups the topic's partitions by leader, in the order in which to read them. Partitions
    /// without a leader are skipped.
    ///
    /// For a group that consumes by priority, a higher partition holds a higher priority, and comes
    /// first. Other groups begin at a random partition. `lite_topics` limits the reads to these
    /// record keys.
    fn partitions_by_leader(
        &self,
        topic: &TopicImage,
        lite_topics: Option<&LiteTopics>,
    ) -> Vec<(NodeId, LeaseSource)> {
        let by_priority = self.order == ConsumeOrder::Priority;
        let mut partition_indexes: Vec<i32> = (0..).take(topic.partitions.len()).collect();
        if by_priority {
            partition_indexes.reverse();
        } else {
            partition_indexes.rotate_left(self.call.server.random.below(topic.partitions.len()));
        }

        let mut sources: Vec<(NodeId, LeaseSource)> = Vec::new();
        for partition_index in partition_indexes {
            let Some(leader) = topic
                .partition(partition_index)
                .and_then(|partition| partition.leader)
            else {
                continue;
            };
            // To keep the order of priorities, a partition may be added only to the last entry.
            let candidate_count = if by_priority { 1 } else { usize::MAX };
            match sources
                .iter_mut()
                .rev()
                .take(candidate_count)
                .find(|(node, _)| *node == leader)
            {
                Some((_, source)) => source.partitions.push(partition_index),
                None => sources.push((
                    leader,
                    LeaseSource {
                        group: self.group.clone(),
                        topic: self.topic.clone(),
                        partitions: vec![partition_index],
                        lite_topics: lite_topics.cloned(),
                    },
                )),
            }
        }
        sources
    }

    /// Asks one partition leader after the other to lease (lock) messages for this consumer, and
    /// returns the first that are found. Returns an error only if no leader had any. Unavailable
    /// leaders are skipped.
    async fn lease_from_leaders(
        &self,
        sources: &[(NodeId, LeaseSource)],
        reservation: &mut DeliveryReservation,
    ) -> Result<LeasedMessages> {
        let mut outcome = Ok(None);
        for (node, source) in sources {
            let token = self.lease_token();
            // Go's lite push consumer asks for no renewal either.
            let is_simple_consumer = !self.request.auto_renew && self.lite_topics.is_none();
            let options = LeaseOptions {
                token,
                duration: self.invisible_for,
                is_sequential: self.order == ConsumeOrder::Fifo
                    && (is_simple_consumer || self.call.client_preserves_order()),
                max_count: self.max_messages,
                filter: self.filter.clone(),
            };

            match timeout(
                LEADER_TIMEOUT,
                self.call
                    .agent
                    .lease_messages(*node, source.clone(), options, reservation),
            )
            .await
            {
                // A queue that must be read first is still opening, so do not read past it.
                Some(Ok(Response { is_early: true, .. })) => break,
                Some(Ok(Response { messages, .. })) if !messages.is_empty() => {
                    let mut source = source.clone();
                    source.partitions = messages.iter().map(|message| message.partition).collect();
                    source.partitions.dedup();
                    return Ok(Some((
                        ReceiveAttempt {
                            id: self.request.attempt_id.clone(),
                            node: *node,
                            source,
                            token,
                        },
                        messages,
                    )));
                }
                Some(Err(error)) if !error.is(Kind::Unavailable) => outcome = Err(error.into()),
                _ if self.call.time_left().is_zero() => break,
                _ => {}
            }
        }
        outcome
    }

    /// Builds the response stream for leased messages: a status, each message with its receipt
    /// handle, and the delivery time. Records in the session which leases the broker has to renew,
    /// and the attempt, in case the client retries.
    fn build_responses(
        &self,
        attempt: ReceiveAttempt,
        messages: &[StoredRecord],
    ) -> Result<Vec<ReceiveResponse>> {
        let ValidatedReceive {
            call,
            request,
            group,
            topic,
            ..
        } = self;
        let session = call.touch_session()?;
        let now = call.server.now();
        let mut responses = vec![ReceiveResponse {
            status: Some(Status::ok()),
            ..ReceiveResponse::default()
        }];

        for stored in messages {
            let StoredRecord {
                partition,
                offset,
                count: delivery_count,
                ..
            } = *stored;
            let lite_topic = match self.lite_topics {
                Some(_) => stored
                    .entry()
                    .record()
                    .key
                    .map(|key| String::from_utf8_lossy(key).into()),
                None => None,
            };
            let receipt = Receipt {
                lite_topic,
                partition,
                offset,
                token: attempt.token,
                push_deliveries: if request.auto_renew {
                    delivery_count
                } else {
                    0
                },
            };

            // If the session's limit leaves no entry to track the renewal, the consumer has only
            // the time of the first lease.
            if request.auto_renew
                && let Ok(_item) = call.reserve_session_entries(1)
            {
                let lease = AutoRenewedLease {
                    agent: call.agent.clone(),
                    group: group.clone(),
                    topic: topic.clone(),
                    leased_at: now,
                    next_renewal_at: now + self.invisible_for / 3,
                    _reservation: _item,
                };
                session
                    .lock()
                    .auto_renewed_leases
                    .insert(receipt.clone(), lease);
            }

            let group_keys = if self.order == ConsumeOrder::Fifo {
                MessageGroupKeys::All
            } else {
                MessageGroupKeys::RocketMqOnly
            };
            let mut message = to_message(stored, topic, &request.queue.topic, group_keys);
            message.system.receipt_handle = Some(receipt.to_string());
            message.system.lite_topic = receipt.lite_topic.or(message.system.lite_topic);
            message.system.invisible_for = Some(self.invisible_for.into());

            let event = TraceEvent::new(
                "delivered",
                &message.system.message_id,
                topic,
                partition,
                offset,
            );
            call.agent.record_trace(&TraceEvent {
                group: Some(group),
                attempt: Some(delivery_count),
                ..event
            });
            responses.push(ReceiveResponse {
                message: Some(message),
                ..ReceiveResponse::default()
            });
        }

        responses.push(ReceiveResponse {
            delivered_at: Some(Time::from_ms(call.server.wall_ms())),
            ..ReceiveResponse::default()
        });
        if let Some(subscription) = session
            .lock()
            .subscriptions
            .get_mut(&(group.clone(), topic.clone()))
        {
            subscription.last_attempt = if attempt.id.is_empty() {
                None
            } else {
                Some(attempt)
            };
        }
        Ok(responses)
    }
}
