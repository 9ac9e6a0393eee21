//! The subscriptions of one channel, and the messages that its client has not settled.
//!
//! Each subscription has a task, which attaches a consumer to the dispatchers of its queue. Those
//! tasks and the channel share one [`ChannelState`] behind a lock that is never held across a wait.
//!
//! A message without an acknowledgement is done exactly when the socket has its last byte. So a
//! receiver follows the output of its connection, also while it waits for something else.

mod events;
mod partition_tasks;
mod state;
mod subscription;

use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::access::Action;
use broker::topology::TopologyRequest;
use env::clock::{Deadline, Timer, timeout};
use listeners::ConnectionWriter;

pub use self::events::{Delivery, FlowControl, ReceiverEvent, SubscriptionId};
use self::state::{ChannelState, SharedChannelState};
use self::subscription::{Phase, SubscriptionState};
use super::connection::VhostConnection;
use crate::driver::rpc::{Outcome, SubscriptionOptions};
use crate::driver::traffic::MessageEvent as Counted;
use crate::limits::GETTERS_MAX;
use crate::limits::STALL_TIME;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::message::validate_selector;
use crate::naming::DIRECT_REPLY_QUEUE;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Kind, Result};

/// How long a closing channel keeps its consumers, so that its fetched messages are back first.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client's outcome for some of its messages.
#[derive(Clone, Debug)]
pub struct Settlement {
    /// The delivery tags of the messages.
    pub tags: RangeInclusive<u64>,
    /// What becomes of the messages.
    pub outcome: Outcome,
    /// If set, only the messages of this subscription are settled.
    pub only_subscription: Option<SubscriptionId>,
}

/// Receives messages from queues for one channel. Dropping it requeues all that is not settled.
pub struct Receiver {
    connection: VhostConnection,
    writer: ConnectionWriter,
    shared: Arc<SharedChannelState>,
    /// The subscriptions behind [`Receiver::get`], the last used one last.
    get_subscriptions: Vec<GetSubscription>,
    /// Runs while messages wait or are not settled.
    timer: Option<Timer>,
}

/// The subscription that serves `basic.get` for one queue.
struct GetSubscription {
    queue_id: u64,
    subscription: SubscriptionId,
}

impl Receiver {
    /// Creates a receiver without subscriptions. Its deliveries are written to `writer`.
    #[must_use]
    pub fn new(connection: VhostConnection, writer: ConnectionWriter) -> Receiver {
        let shared = Arc::new(SharedChannelState::new(connection.traffic().clone()));
        Receiver {
            connection,
            writer,
            shared,
            get_subscriptions: Vec::new(),
            timer: None,
        }
    }

    /// Returns a function that gives the channel's current consumers and counts, for monitoring.
    #[cfg(feature = "amqp")]
    pub(crate) fn stats_reader(
        &self,
    ) -> Box<dyn Fn() -> crate::driver::clients::ChannelView + Send + Sync> {
        let shared = self.shared.clone();
        Box::new(move || shared.lock().view())
    }

    /// Waits until `probe` returns a value for the channel's state, or fails after a timeout.
    /// Meanwhile, deliveries without acknowledgements are settled as the socket takes them.
    async fn wait_for<T>(
        &self,
        mut probe: impl FnMut(&mut ChannelState) -> Option<T> + Send,
    ) -> Result<T> {
        let waiting = poll_fn(|context| {
            let mut state = self.shared.lock();
            self.settle_sent_deliveries(&mut state, context);
            probe(&mut state).map_or_else(|| state.register_waker(context), Poll::Ready)
        });
        timeout(CALL_TIME_MAX, waiting)
            .await
            .ok_or_else(|| Kind::TimedOut.error("the leader of the queue does not answer"))
    }

    /// Settles the no-ack deliveries that the socket has taken. If others remain, the task is woken
    /// when the socket takes more.
    fn settle_sent_deliveries(&self, state: &mut ChannelState, context: &Context<'_>) {
        if state.has_unsent() {
            state.settle_sent_deliveries(self.writer.send_progress());
        }
        if state.has_unsent() {
            self.writer.wake_on_progress(context);
        }
    }

    /// Begins to consume the queue `name`, and waits until a consumer is attached to the leader of
    /// each partition. Returns the id of the subscription.
    pub async fn subscribe(
        &mut self,
        name: &str,
        options: SubscriptionOptions,
        flow_control: FlowControl,
    ) -> Result<SubscriptionId> {
        let queue = self.connection.authorized_queue(name, Action::Read)?;
        let queue_manager = self.connection.queue_manager().clone();
        if let Some(selector) = &options.selector {
            validate_selector(selector)?;
        }

        // The consumer would remove the messages that it means to replay.
        Kind::Invalid.ensure(
            options.stream_start.is_none() || queue.arguments.is_stream(),
            format_args!(
                "invalid arg 'x-stream-offset' for queue {} of queue type rabbit_{}_queue",
                queue.declaration.name,
                queue.arguments.kind.name()
            ),
        )?;
        self.record_read_activity(&queue);

        let is_consumer = !options.is_transient;
        let id = self.register_subscription(SubscriptionState::new(
            Some(queue.clone()),
            options,
            flow_control,
        ))?;
        queue_manager
            .internal_client
            .spawn(partition_tasks::run_subscription(
                self.connection.clone(),
                self.shared.clone(),
                id,
                queue.clone(),
            ));

        let attach_result = self.wait_for(|state| state.attach_result(id)).await;
        if let Err(error) = attach_result.and_then(|result| result) {
            self.shared.lock().stop_subscription(id);
            return Err(error);
        }
        // The metadata records the first consumer, so that any later leader deletes the queue once
        // it has none.
        if is_consumer && queue.declaration.is_auto_delete && queue.declaration.owner.is_none() {
            Box::pin(
                queue_manager.change_topology(TopologyRequest::MarkConsumed(queue.topic, queue.id)),
            )
            .await?;
        }
        Ok(id)
    }

    /// Registers a subscription, unless the channel has too many.
    fn register_subscription(
        &mut self,
        mut subscription: SubscriptionState,
    ) -> Result<SubscriptionId> {
        let image = self.connection.queue_manager().node().image();
        subscription.topic = subscription
            .queue
            .as_ref()
            .and_then(|queue| Some(image.topic_by_id(queue.topic)?.name.clone()));
        let mut state = self.shared.lock();
        Kind::Busy.ensure(
            state.subscription_count() < SUBSCRIPTIONS_MAX,
            format_args!("a channel has at most {SUBSCRIPTIONS_MAX} consumers"),
        )?;
        Ok(state.add(subscription))
    }

    /// Begins to consume RabbitMQ's direct replies. Also returns the routing key for them, which
    /// has this node's id and a secret token.
    pub fn subscribe_to_replies(&mut self) -> Result<(SubscriptionId, String)> {
        let queue_manager = self.connection.queue_manager().clone();
        let token = u128::from_le_bytes(queue_manager.node().env.random.id());
        let id = self
            .register_subscription(SubscriptionState::for_replies(token, queue_manager.clone()))?;
        queue_manager
            .reply_consumers
            .lock()
            .insert(token, Arc::<SharedChannelState>::downgrade(&self.shared));
        Ok((
            id,
            format!(
                "{DIRECT_REPLY_QUEUE}.{}.{token:032x}",
                queue_manager.node().id
            ),
        ))
    }

    /// Ends a subscription, and waits until the dispatchers know. The client keeps the messages
    /// that it has, and gets those that are written.
    pub async fn cancel(&mut self, id: SubscriptionId) -> Result<()> {
        self.shared.lock().stop_subscription(id);
        self.flush().await
    }

    /// Sets the prefetch count or the credit of a subscription.
    pub fn set_flow_control(&mut self, id: SubscriptionId, flow_control: FlowControl) {
        self.shared
            .lock()
            .set_flow_control(id, flow_control, Phase::Active);
    }

    /// Sets the credit of a subscription, and lets it use that only for the messages that are ready
    /// now. [`ReceiverEvent::Drained`] follows.
    pub fn drain(&mut self, id: SubscriptionId, flow_control: FlowControl) {
        self.shared
            .lock()
            .set_flow_control(id, flow_control, Phase::Draining);
    }

    /// Limits the messages of all subscriptions together that are not settled. Zero means no limit.
    pub fn set_shared_prefetch(&mut self, count: u32) {
        self.shared.lock().set_shared_prefetch(count);
    }

    /// The limit of [`Receiver::set_shared_prefetch`].
    #[must_use]
    pub fn shared_prefetch(&self) -> u32 {
        self.shared.lock().shared_prefetch
    }

    /// Records activity on the queue's topic.
    fn record_read_activity(&self, queue: &broker::topology::Queue) {
        if let Some(topic) = self
            .connection
            .agent()
            .gateway()
            .image()
            .topic_by_id(queue.topic)
        {
            broker::activity::record_topic_read(&topic.name);
        }
    }

    /// Handles `basic.get`: takes one message from the queue `name`, if there is one. Also returns
    /// how many wait after it. With `no_ack`, the message is settled once the socket has it.
    ///
    /// The subscriptions for the last few queues stay attached, so that the next call is fast.
    pub async fn get(&mut self, name: &str, no_ack: bool) -> Result<Option<(Delivery, i64)>> {
        let queue = self.connection.authorized_queue(name, Action::Read)?;
        Kind::Invalid.ensure(
            !queue.arguments.is_stream(),
            format_args!(
                "basic.get not supported by stream queues: {}",
                queue.declaration.name
            ),
        )?;
        self.record_read_activity(&queue);

        let id = match self
            .get_subscriptions
            .iter()
            .position(|getter| getter.queue_id == queue.id)
        {
            Some(index) => self.get_subscriptions.remove(index).subscription,
            None => {
                self.subscribe(
                    name,
                    SubscriptionOptions {
                        is_transient: true,
                        ..SubscriptionOptions::default()
                    },
                    FlowControl::Credit(0),
                )
                .await?
            }
        };
        if self.get_subscriptions.len() >= GETTERS_MAX {
            self.shared
                .lock()
                .stop_subscription(self.get_subscriptions.remove(0).subscription);
        }

        self.shared.lock().begin_get(id);
        let now = self.connection.queue_manager().now();
        let result = self
            .wait_for(|state| state.try_complete_get(id, now))
            .await
            .and_then(|result| result);
        match &result {
            Ok(_) => self.get_subscriptions.push(GetSubscription {
                queue_id: queue.id,
                subscription: id,
            }),
            Err(_) => self.shared.lock().stop_subscription(id),
        }

        if let Ok(result) = &result {
            let event = match result {
                None => Counted::FetchedNothing,
                Some(_) if no_ack => Counted::FetchedWithoutAck,
                Some(_) => Counted::Fetched,
            };
            self.connection
                .traffic()
                .count_for_queue(Some(&queue), event, 1);
        }

        if let Ok(Some((delivery, _))) = &result {
            crate::metrics::DELIVERED.fetch_add(1, Relaxed);
            if no_ack {
                self.shared.lock().settle_once_sent(delivery.tag);
            }
        }
        result
    }

    /// Returns the next delivery, or the end or the completed drain of a subscription. Callers poll
    /// only while their client can take more.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<ReceiverEvent> {
        let mut state = self.shared.lock();
        let Some(event) = state.next_event(self.connection.queue_manager().now()) else {
            return state.register_waker(context);
        };
        crate::metrics::DELIVERED
            .fetch_add(matches!(event, ReceiverEvent::Delivery(_)).into(), Relaxed);
        Poll::Ready(event)
    }

    /// Records that the last frame of the last delivery is written. Callers do so before they write
    /// anything else.
    pub fn mark_delivery_written(&self) {
        self.shared.lock().mark_delivery_written(|| {
            self.writer
                .record_delivery_end(&self.connection.queue_manager().no_ack_socket_token)
        });
    }

    /// Gives up on a delivery whose last frame will not be written. It goes back to its queue,
    /// unless the client has to settle it.
    pub fn release_unwritten_delivery(&mut self) {
        self.shared.lock().release_unwritten_delivery();
    }

    /// Whether a browsing subscription has messages that its client is not taking.
    #[must_use]
    pub fn has_buffered_browser_messages(&self) -> bool {
        self.shared.lock().has_buffered_browser_messages
    }

    /// Does the work that goes on even if the client takes nothing: settles the no-ack deliveries
    /// that the socket has taken, and gives back the buffered messages of stalled consumers. Fails
    /// once a delivery has exceeded its acknowledgement timeout.
    pub fn poll_timers(&mut self, context: &mut Context<'_>) -> Result<()> {
        let mut state = self.shared.lock();
        let gateway = self.connection.agent().gateway();
        // Only registers the task for a wake-up.
        let _ = state.register_waker::<()>(context);
        self.settle_sent_deliveries(&mut state, context);
        while state.may_have_buffered || state.has_unsettled() {
            let timer = self
                .timer
                .get_or_insert_with(|| Timer::at(Deadline::after(STALL_TIME)));
            if timer.poll(context).is_pending() {
                break;
            }

            self.timer = None;
            state.pause_stalled_subscriptions();
            let now = self.connection.queue_manager().now();
            let default_timeout = gateway.config().amqp.consumer_timeout;
            if let Some(ms) = state
                .exceeded_ack_timeout(now, default_timeout)
                .map(|timeout| timeout.as_millis())
            {
                return Err(Kind::Conflict.error(format_args!("delivery acknowledgement timed out. Timeout value used: {ms} ms. The settings are x-consumer-timeout and amqp.consumer.timeout.ms")));
            }
        }
        Ok(())
    }

    /// Whether the client has a message that it has not settled.
    #[must_use]
    pub fn is_unsettled(&self, tag: u64) -> bool {
        self.shared.lock().subscription_of(tag).is_some()
    }

    /// The subscription of an unsettled message.
    #[must_use]
    pub fn subscription_of(&self, tag: u64) -> Option<SubscriptionId> {
        self.shared.lock().subscription_of(tag)
    }

    /// The tags of all unsettled messages of a subscription.
    #[must_use]
    pub fn unsettled_tags(&self, id: SubscriptionId) -> Vec<u64> {
        self.shared.lock().unsettled_tags(id)
    }

    /// Settles the messages with these delivery tags, of the subscription `only_subscription` or of
    /// all.
    pub fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
        only_subscription: Option<SubscriptionId>,
    ) {
        self.shared.lock().settle(tags, outcome, only_subscription);
    }

    /// Fails if one of these settlements can no longer be stored, because its subscription has lost
    /// the queue's leader for good.
    pub(crate) fn require_settleable(&self, settlements: &[Settlement]) -> Result<()> {
        let state = self.shared.lock();
        let is_lost = |settlement: &Settlement| {
            settlement.outcome.is_final()
                && state.has_disconnected_delivery(&settlement.tags, settlement.only_subscription)
        };
        Kind::Unavailable.ensure(
            !settlements.iter().any(is_lost),
            "an acknowledged message is back in its queue",
        )
    }

    /// Settles messages, and waits until the queues' leaders have stored that. Fails if a
    /// settlement was lost.
    pub(crate) async fn settle_durably(&mut self, settlements: &[Settlement]) -> Result<()> {
        let lost_before = {
            // One lock puts the settlements and the sync into one update.
            // A leader that dies between two updates would take the settlements with it.
            let mut state = self.shared.lock();
            let lost_before = state.lost_settlements;
            for settlement in settlements {
                state.settle(
                    settlement.tags.clone(),
                    settlement.outcome,
                    settlement.only_subscription,
                );
            }
            state.request_sync();
            lost_before
        };
        self.wait_for(|state| {
            state
                .is_flushed()
                .then(|| state.require_no_lost_settlements(lost_before))
        })
        .await?
    }

    /// Waits until the dispatchers have all settlements so far.
    pub async fn flush(&mut self) -> Result<()> {
        self.wait_for(|state| state.is_flushed().then(|| state.has_unflushed = false))
            .await
    }

    /// Whether the client has settled, fetched or cancelled anything since the last flush.
    #[must_use]
    pub fn has_unflushed(&self) -> bool {
        self.shared.lock().has_unflushed
    }

    /// Uses up a delivery tag, for a delivery that comes from no queue.
    pub fn allocate_tag(&mut self) -> u64 {
        let mut shared = self.shared.lock();
        shared.last_tag += 1;
        shared.last_tag
    }

    /// The tag of the last delivery.
    #[must_use]
    pub fn last_tag(&self) -> u64 {
        self.shared.lock().last_tag
    }

    /// Closes the channel's subscriptions: requeues all that is not settled, and waits until the
    /// progress is stored. Before that, it waits until the socket has taken the written no-ack
    /// messages, or the connection is cut.
    pub async fn close(&mut self) -> Result<()> {
        // Messages of `basic.get` and of cancelled consumers go back first. The queue's next
        // consumer takes over as soon as those of this channel have left, and would skip them.
        if self.shared.lock().requeue_ownerless_deliveries() {
            // A queue without a leader must not hold up the others. The last wait reports a
            // failure.
            let _ = timeout(REQUEUE_TIMEOUT, self.flush()).await;
        }

        self.shared.lock().close();
        poll_fn(|context| {
            let mut state = self.shared.lock();
            self.settle_sent_deliveries(&mut state, context);
            if state.has_unsent() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
        self.wait_for(|state| {
            (state.subscription_count() == 0).then(|| state.require_no_lost_settlements(0))
        })
        .await?
    }
}

impl Drop for Receiver {
    /// Requeues all unsettled messages. No-ack deliveries that the socket has not taken go back
    /// too, and the connection is cut so that they are not sent as well.
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.close();
        state.settle_sent_deliveries(self.writer.send_progress());
        // Nobody would settle the rest if it were sent.
        if state.has_unsent() {
            self.writer.abort();
            state.settle_sent_deliveries(self.writer.send_progress());
        }
    }
}
