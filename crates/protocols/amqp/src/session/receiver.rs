//! The subscriptions of one channel, and the messages that its client has not settled.
//!
//! Each subscription has a task, which is a member at the dispatchers of its queue. Those tasks and the channel share one
//! [`ChannelState`] behind a lock that is never held across a wait.
//!
//! A message without an acknowledgement is done exactly when the socket has its last byte. So a receiver follows the output of
//! its connection, also while it waits for something else.

mod events;
mod following;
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
use listeners::Outlet;

pub use self::events::{Allowance, Delivery, Event, Subscription};
use self::state::{ChannelState, Shared};
use self::subscription::SubscriptionState;
use super::connection::HostConnection;
use crate::driver::rpc::{Outcome, SubscriptionOptions};
use crate::driver::traffic::Event as Counted;
use crate::limits::GETTERS_MAX;
use crate::limits::STALL_TIME;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::message::check_selector;
use crate::naming::REPLY_QUEUE;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Kind, Result};

/// How long a closing channel keeps its consumers, so that its fetched messages are back first.
const REQUEUE_WAIT: Duration = Duration::from_secs(1);

/// A client's outcome for some of its messages.
#[derive(Clone, Debug)]
pub struct Settlement {
    /// The delivery tags of the messages.
    pub tags: RangeInclusive<u64>,
    /// What becomes of the messages.
    pub outcome: Outcome,
    /// If set, only the messages of this subscription are settled.
    pub only: Option<Subscription>,
}

/// Receives from queues. Dropping it puts back all that is not settled.
pub struct Receiver {
    connection: HostConnection,
    outlet: Outlet,
    shared: Arc<Shared>,
    /// The subscriptions behind [`Receiver::get`], the last used one last.
    getters: Vec<Getter>,
    /// Runs while messages wait or are not settled.
    timer: Option<Timer>,
}

/// The subscription that serves `basic.get` for one queue.
struct Getter {
    queue_id: u64,
    subscription: Subscription,
}

impl Receiver {
    /// A receiver without subscriptions. Its deliveries are written to `outlet`.
    #[must_use]
    pub fn new(connection: HostConnection, outlet: Outlet) -> Receiver {
        let shared = Arc::new(Shared::new(connection.traffic().clone()));
        Receiver { connection, outlet, shared, getters: Vec::new(), timer: None }
    }

    /// Returns a function that gives the present figures of its consumers.
    #[cfg(feature = "amqp")]
    pub(crate) fn observe(
        &self,
    ) -> Box<dyn Fn() -> crate::driver::clients::ChannelView + Send + Sync> {
        let shared = self.shared.clone();
        Box::new(move || shared.lock().view())
    }

    /// Waits until a condition holds.
    async fn until<T>(
        &self,
        mut probe: impl FnMut(&mut ChannelState) -> Option<T> + Send,
    ) -> Result<T> {
        let waiting = poll_fn(|context| {
            let mut state = self.shared.lock();
            self.follow_output(&mut state, context);
            probe(&mut state).map_or_else(|| state.wait(context), Poll::Ready)
        });
        timeout(CALL_TIME_MAX, waiting)
            .await
            .ok_or_else(|| Kind::TimedOut.because("the leader of the queue does not answer"))
    }

    /// Settles the deliveries that the socket has got, and watches the output while others wait for it.
    fn follow_output(&self, state: &mut ChannelState, context: &Context<'_>) {
        if state.has_unsent() {
            state.follow_output(self.outlet.handed());
        }
        if state.has_unsent() {
            self.outlet.watch(context);
        }
    }

    /// Begins to consume a queue.
    pub async fn subscribe(
        &mut self,
        name: &str,
        options: SubscriptionOptions,
        allowance: Allowance,
    ) -> Result<Subscription> {
        let queue = self.connection.queue(name, Action::Read)?;
        let routing = self.connection.routing().clone();
        if let Some(selector) = &options.selector {
            check_selector(selector)?;
        }

        // The consumer would remove the messages that it means to replay.
        Kind::Invalid.unless(
            options.start.is_none() || queue.rules.is_stream(),
            format_args!(
                "invalid arg 'x-stream-offset' for queue {} of queue type rabbit_{}_queue",
                queue.declared.name,
                queue.rules.kind.name()
            ),
        )?;
        self.note_read(&queue);

        let is_consumer = !options.is_transient;
        let id = self.add(SubscriptionState::new(Some(queue.clone()), options, allowance))?;
        routing.remote.spawn(following::run(
            self.connection.clone(),
            self.shared.clone(),
            id,
            queue.clone(),
        ));

        let attached = self.until(|state| state.attachment(id)).await;
        if let Err(error) = attached.and_then(|it| it) {
            self.shared.lock().stop(id);
            return Err(error);
        }
        if is_consumer && queue.declared.is_auto_delete && queue.declared.owner.is_none() {
            Box::pin(routing.change_topology(TopologyRequest::NoteConsumer(queue.topic, queue.id)))
                .await?;
        }
        Ok(id)
    }

    /// Registers a subscription, unless the channel has too many.
    fn add(&mut self, mut subscription: SubscriptionState) -> Result<Subscription> {
        let image = self.connection.routing().node().image();
        subscription.topic = subscription
            .queue
            .as_ref()
            .and_then(|it| Some(image.topic_by_id(it.topic)?.name.clone()));
        let mut state = self.shared.lock();
        Kind::Busy.unless(
            state.subscription_count() < SUBSCRIPTIONS_MAX,
            format_args!("a channel has at most {SUBSCRIPTIONS_MAX} consumers"),
        )?;
        Ok(state.add(subscription))
    }

    /// Begins to consume direct replies. Also returns the routing key for them.
    pub fn subscribe_to_replies(&mut self) -> Result<(Subscription, String)> {
        let routing = self.connection.routing().clone();
        let token = u128::from_le_bytes(routing.node().env.random.id());
        let id = self.add(SubscriptionState::for_replies(token, routing.clone()))?;
        routing.repliers.lock().insert(token, Arc::<Shared>::downgrade(&self.shared));
        Ok((id, format!("{REPLY_QUEUE}.{}.{token:032x}", routing.node().id)))
    }

    /// Ends a subscription. The client keeps the messages that it has, and gets those that are written.
    pub async fn cancel(&mut self, id: Subscription) -> Result<()> {
        self.shared.lock().stop(id);
        self.flush().await
    }

    /// Changes how many messages a subscription gets. With `drains`, [`Event::Drained`] follows.
    pub fn allow(&mut self, id: Subscription, allowance: Allowance, drains: bool) {
        self.shared.lock().allow(id, allowance, drains);
    }

    /// Limits the messages of all subscriptions together that are not settled. Zero means no limit.
    pub fn share_prefetch(&mut self, count: u32) {
        self.shared.lock().share_prefetch(count);
    }

    /// The limit of [`Receiver::share_prefetch`].
    #[must_use]
    pub fn shared_prefetch(&self) -> u32 {
        self.shared.lock().shared_prefetch
    }

    /// Records activity on the queue's topic.
    fn note_read(&self, queue: &broker::topology::Queue) {
        if let Some(topic) = self.connection.agent().gateway().image().topic_by_id(queue.topic) {
            broker::activity::note_topic(&topic.name);
        }
    }

    /// Takes one message, if there is one. Also returns how many wait after it.
    pub async fn get(&mut self, name: &str, is_settled: bool) -> Result<Option<(Delivery, i64)>> {
        let queue = self.connection.queue(name, Action::Read)?;
        Kind::Invalid.unless(
            !queue.rules.is_stream(),
            format_args!("basic.get not supported by stream queues: {}", queue.declared.name),
        )?;
        self.note_read(&queue);

        let id = match self.getters.iter().position(|getter| getter.queue_id == queue.id) {
            Some(index) => self.getters.remove(index).subscription,
            None => {
                self.subscribe(
                    name,
                    SubscriptionOptions { is_transient: true, ..SubscriptionOptions::default() },
                    Allowance::Credit(0),
                )
                .await?
            }
        };
        if self.getters.len() >= GETTERS_MAX {
            self.shared.lock().stop(self.getters.remove(0).subscription);
        }

        self.shared.lock().begin_get(id);
        let now = self.connection.routing().now();
        let got = self.until(|state| state.end_get(id, now)).await.and_then(|it| it);
        match &got {
            Ok(_) => self.getters.push(Getter { queue_id: queue.id, subscription: id }),
            Err(_) => self.shared.lock().stop(id),
        }

        if let Ok(got) = &got {
            let event = match got {
                None => Counted::FetchedNothing,
                Some(_) if is_settled => Counted::FetchedWithoutAck,
                Some(_) => Counted::Fetched,
            };
            self.connection.traffic().count_for(Some(&queue), event, 1);
        }

        if let Ok(Some((delivery, _))) = &got {
            crate::metrics::DELIVERED.fetch_add(1, Relaxed);
            if is_settled {
                self.shared.lock().settle_once_sent(delivery.tag);
            }
        }
        got
    }

    /// The next event. Callers ask only while their client takes more.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        let mut state = self.shared.lock();
        let Some(event) = state.next(self.connection.routing().now()) else {
            return state.wait(context);
        };
        crate::metrics::DELIVERED.fetch_add(matches!(event, Event::Delivery(_)).into(), Relaxed);
        Poll::Ready(event)
    }

    /// Records that the last frame of the last delivery is written. Callers do so before they write anything else.
    pub fn note_written(&self) {
        self.shared.lock().note_written(|| self.outlet.mark(&self.connection.routing().sockets));
    }

    /// The last delivery will not get its last frame. It goes back, unless its client has to settle it.
    pub fn drop_unfinished(&mut self) {
        self.shared.lock().drop_unfinished();
    }

    /// Whether a browsing subscription has messages that its client is not taking.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        self.shared.lock().has_copies
    }

    /// Follows the output and runs the timers, also for a client that takes nothing. Fails once the client has held a message for too long.
    pub fn poll_timers(&mut self, context: &mut Context<'_>) -> Result<()> {
        let mut state = self.shared.lock();
        let gateway = self.connection.agent().gateway();
        let _ = state.wait::<()>(context);
        self.follow_output(&mut state, context);
        while state.has_mail || state.has_unsettled() {
            let timer = self.timer.get_or_insert_with(|| Timer::at(Deadline::after(STALL_TIME)));
            if timer.poll(context).is_pending() {
                break;
            }

            self.timer = None;
            state.park_stalled();
            let now = self.connection.routing().now();
            let usual = gateway.config().amqp.consumer_timeout;
            if let Some(ms) = state.exceeded_timeout(now, usual).map(|it| it.as_millis()) {
                return Err(Kind::Conflict.because(format_args!("delivery acknowledgement timed out. Timeout value used: {ms} ms. The settings are x-consumer-timeout and amqp.consumer.timeout.ms")));
            }
        }
        Ok(())
    }

    /// Whether the client has a message that it has not settled.
    #[must_use]
    pub fn holds(&self, tag: u64) -> bool {
        self.shared.lock().subscription_of(tag).is_some()
    }

    /// The subscription of an unsettled message.
    #[must_use]
    pub fn subscription_of(&self, tag: u64) -> Option<Subscription> {
        self.shared.lock().subscription_of(tag)
    }

    /// The tags of all unsettled messages of a subscription.
    #[must_use]
    pub fn tags_of(&self, id: Subscription) -> Vec<u64> {
        self.shared.lock().tags_of(id)
    }

    /// Settles the messages with these tags, of one subscription or of all.
    pub fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
        only: Option<Subscription>,
    ) {
        self.shared.lock().settle(tags, outcome, only);
    }

    /// Fails if one of these settlements can no longer be stored, because its subscription has lost the queue's leader for good.
    pub(crate) fn check(&self, settlements: &[Settlement]) -> Result<()> {
        let state = self.shared.lock();
        let is_lost =
            |it: &Settlement| it.outcome.is_final() && state.is_abandoned(&it.tags, it.only);
        Kind::Unavailable.unless(
            !settlements.iter().any(is_lost),
            "an acknowledged message is back in its queue",
        )
    }

    /// Settles messages, and waits until that is stored.
    pub(crate) async fn settle_durably(&mut self, settlements: &[Settlement]) -> Result<()> {
        let known = {
            // One lock puts the settlements and the sync into one update.
            // A leader that dies between two updates would take the settlements with it.
            let mut state = self.shared.lock();
            let known = state.lost_settlements;
            for settlement in settlements {
                state.settle(settlement.tags.clone(), settlement.outcome, settlement.only);
            }
            state.sync();
            known
        };
        self.until(|state| state.is_flushed().then(|| state.require_settlements(known))).await?
    }

    /// Waits until the dispatchers have all settlements so far.
    pub async fn flush(&mut self) -> Result<()> {
        self.until(|state| state.is_flushed().then(|| state.has_unflushed = false)).await
    }

    /// Whether the client has settled, fetched or cancelled anything since the last flush.
    #[must_use]
    pub fn has_unflushed(&self) -> bool {
        self.shared.lock().has_unflushed
    }

    /// Uses up a tag, for a delivery that comes from no queue.
    pub fn take_tag(&mut self) -> u64 {
        let mut shared = self.shared.lock();
        shared.last_tag += 1;
        shared.last_tag
    }

    /// The tag of the last delivery.
    #[must_use]
    pub fn last_tag(&self) -> u64 {
        self.shared.lock().last_tag
    }

    /// Puts back all that is not settled, and waits until the progress is stored. Before that, it waits until the written
    /// messages without acknowledgements are sent or cut off.
    pub async fn close(&mut self) -> Result<()> {
        // The next consumer takes over as soon as those of this channel have left, and would pass these messages.
        if self.shared.lock().requeue_without_consumer() {
            // A queue without a leader must not hold up the others. The last wait reports a failure.
            let _ = timeout(REQUEUE_WAIT, self.flush()).await;
        }

        self.shared.lock().close();
        poll_fn(|context| {
            let mut state = self.shared.lock();
            self.follow_output(&mut state, context);
            if state.has_unsent() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        self.until(|state| (state.subscription_count() == 0).then(|| state.require_settlements(0)))
            .await?
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.close();
        state.follow_output(self.outlet.handed());
        // Nobody would settle the rest if it were sent.
        if state.has_unsent() {
            self.outlet.cut();
            state.follow_output(self.outlet.handed());
        }
    }
}
