//! The subscriptions of one channel, and the messages that its client has not settled.
//!
//! Each subscription has a task, which is a member at the dispatchers of its queue. Those tasks and the channel share one
//! [`State`] behind a lock that is never held across a wait.
//!
//! A message without an acknowledgement is done exactly when the socket has its last byte. So a receiver follows the output of
//! its connection, also while it waits for something else.

mod events;
mod following;
mod state;

use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::access::Action;
use broker::topology::Wish;
use env::clock::{Deadline, Timer, timeout};
use listeners::Outlet;

pub use self::events::{Allowance, Delivery, Event, Subscription};
use self::state::{Shared, State, Tap};
use super::connection::HostConnection;
use crate::driver::rpc::{Outcome, Terms};
use crate::driver::traffic::Event as Counted;
use crate::limits::GETTERS_MAX;
use crate::limits::STALL_TIME;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::message::check_selector;
use crate::naming::REPLY_QUEUE;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Kind, Result};

/// A client's outcome for some of its messages.
#[derive(Clone, Debug)]
pub struct Settlement {
    /// Their tags.
    pub tags: RangeInclusive<u64>,
    /// What becomes of them.
    pub outcome: Outcome,
    /// It leaves the messages of other subscriptions alone.
    pub only: Option<Subscription>,
}

/// Receives from queues. Dropping it puts back all that is not settled.
pub struct Receiver {
    connection: HostConnection,
    outlet: Outlet,
    shared: Arc<Shared>,
    /// The subscriptions behind [`Receiver::get`], the last used one last.
    getters: Vec<(u64, Subscription)>,
    /// Runs while messages wait or are not settled.
    timer: Option<Timer>,
}

impl Receiver {
    /// It has no subscription. Its deliveries are written to `outlet`.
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
    async fn until<T>(&self, mut probe: impl FnMut(&mut State) -> Option<T> + Send) -> Result<T> {
        let waiting = poll_fn(|context| {
            let mut state = self.shared.lock();
            self.follow_output(&mut state, context);
            probe(&mut state).map_or_else(|| state.wait(context), Poll::Ready)
        });
        timeout(CALL_TIME_MAX, waiting)
            .await
            .ok_or_else(|| Kind::TimedOut.because("the leader of the queue does not answer"))
    }

    fn follow_output(&self, state: &mut State, context: &Context<'_>) {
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
        terms: Terms,
        allowance: Allowance,
    ) -> Result<Subscription> {
        let queue = self.connection.queue(name, Action::Read)?;
        let routing = self.connection.routing().clone();
        terms.selector.as_deref().map_or(Ok(()), check_selector)?;

        // The consumer would remove the messages that it means to replay.
        Kind::Invalid.unless(
            terms.start.is_none() || queue.rules.is_stream(),
            format_args!(
                "invalid arg 'x-stream-offset' for queue {} of queue type rabbit_{}_queue",
                queue.declared.name,
                queue.rules.kind.name()
            ),
        )?;
        self.note_read(&queue);

        let is_consumer = !terms.is_passing;
        let id = self.add(Tap::new(Some(queue.clone()), terms, allowance))?;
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
            Box::pin(routing.grant(Wish::NoteConsumer(queue.topic, queue.id))).await?;
        }
        Ok(id)
    }

    fn add(&mut self, mut tap: Tap) -> Result<Subscription> {
        let image = self.connection.routing().node().image();
        tap.topic =
            tap.queue.as_ref().and_then(|it| Some(image.topic_by_id(it.topic)?.name.clone()));
        let mut state = self.shared.lock();
        Kind::Busy.unless(
            state.len() < SUBSCRIPTIONS_MAX,
            format_args!("a channel has at most {SUBSCRIPTIONS_MAX} consumers"),
        )?;
        Ok(state.add(tap))
    }

    /// Begins to consume direct replies. Also returns the routing key for them.
    pub fn subscribe_to_replies(&mut self) -> Result<(Subscription, String)> {
        let routing = self.connection.routing().clone();
        let token = u128::from_le_bytes(routing.node().env.random.id());
        let id = self.add(Tap::for_replies(token, routing.clone()))?;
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

        let id = match self.getters.iter().position(|it| it.0 == queue.id) {
            Some(place) => self.getters.remove(place).1,
            None => {
                self.subscribe(
                    name,
                    Terms { is_passing: true, ..Terms::default() },
                    Allowance::Credit(0),
                )
                .await?
            }
        };
        if self.getters.len() >= GETTERS_MAX {
            self.shared.lock().stop(self.getters.remove(0).1);
        }

        self.shared.lock().begin_get(id);
        let now = self.connection.routing().now();
        let got = self.until(|state| state.end_get(id, now)).await.and_then(|it| it);
        match &got {
            Ok(_) => self.getters.push((queue.id, id)),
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

    /// The last frame of the last delivery is written. Callers say so before they write anything else.
    pub fn note_written(&self) {
        self.shared.lock().note_written(|| self.outlet.mark(&self.connection.routing().sockets));
    }

    /// The last delivery will not get its last frame. It goes back, unless its client has to settle it.
    pub fn drop_unfinished(&mut self) {
        self.shared.lock().drop_unfinished();
    }

    /// Whether a browser keeps messages that its client does not take.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        self.shared.lock().has_copies
    }

    /// Follows the output and runs the timers, also for a client that takes nothing. Fails once that has kept a message for too long.
    pub fn keep_time(&mut self, context: &mut Context<'_>) -> Result<()> {
        let mut state = self.shared.lock();
        let gateway = self.connection.agent().gateway();
        let _ = state.wait::<()>(context);
        self.follow_output(&mut state, context);
        while state.has_mail || state.has_unsettled() {
            if self
                .timer
                .get_or_insert_with(|| Timer::at(Deadline::after(STALL_TIME)))
                .poll(context)
                .is_pending()
            {
                break;
            }

            self.timer = None;
            state.park_stalled();
            let now = self.connection.routing().now();
            let usual = gateway.config().amqp.consumer_timeout;
            if let Some(ms) = state.broken_timeout(now, usual).map(|it| it.as_millis()) {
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

    /// The subscription of such a message.
    #[must_use]
    pub fn subscription_of(&self, tag: u64) -> Option<Subscription> {
        self.shared.lock().subscription_of(tag)
    }

    /// The tags of all such messages of a subscription.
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

    /// Fails if a settlement could not be stored, because its subscription has lost its queue's leader for good.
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
            // One lock puts both into one update. A leader that dies between two would take the settlements with it.
            let mut state = self.shared.lock();
            let known = state.lost_settlements;
            settlements.iter().for_each(|it| state.settle(it.tags.clone(), it.outcome, it.only));
            state.sync();
            known
        };
        self.until(|state| state.is_flushed().then(|| state.require_settlements(known))).await?
    }

    /// Waits until the dispatchers have all settlements so far.
    pub async fn flush(&mut self) -> Result<()> {
        self.until(|state| state.is_flushed().then_some(())).await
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
            // The last wait reports a failure.
            let _ = self.flush().await;
        }

        self.shared.lock().close();
        poll_fn(|context| {
            let mut state = self.shared.lock();
            self.follow_output(&mut state, context);
            if state.has_unsent() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        self.until(|state| (state.len() == 0).then(|| state.require_settlements(0))).await?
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
