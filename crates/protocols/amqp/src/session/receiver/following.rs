//! The task of a subscription: it keeps a member at the dispatcher of each partition, whichever node that runs on.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use broker::access::{Action, QuotaKind};
use broker::budget::FREE_BYTES;
use broker::topology::Queue;
use env::clock::{sleep, timeout};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use gateway::{Kind, PartitionId, Position, Result, incomplete};

use super::events::Subscription;
use super::state::Shared;
use super::subscription::{StreamPosition, SubscribedPartition, SubscriptionState};
use crate::driver::rpc::{
    ConsumerView, Origin, QueueReply, QueueRequest, StreamReading, StreamStart,
};
use crate::limits::TAKE_WAIT;
use crate::session::connection::HostConnection;

/// The pause before a member attaches again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A member that wants no more messages confirms the last ones after this time, so that the dispatcher can drop them.
const CONFIRM_WAIT: Duration = Duration::from_millis(20);

/// Follows one partition.
struct Follower<'a> {
    connection: &'a HostConnection,
    shared: &'a Shared,
    queue: &'a Queue,
    source: SubscribedPartition,
    /// See [`Origin::number`].
    number: u64,
    /// The topic has got the partition after the subscription began.
    is_added: bool,
}

/// Why a member has ended.
enum End {
    Left,
    Forgotten,
}

/// Follows all partitions of a queue, also those that it gets later. Removes the subscription once all members have ended.
pub(super) async fn run(
    connection: HostConnection,
    shared: Arc<Shared>,
    id: Subscription,
    queue: Arc<Queue>,
) {
    let mut followers = FuturesUnordered::new();
    let mut count = 0;
    let number = connection.routing().node().env.random.next_u64();
    loop {
        // A topic can get more partitions.
        let total = connection.routing().partitions_of(&queue).len().max(count);
        if let Some(subscription) = shared.lock().subscription(id) {
            subscription.partitions.resize_with(total, Default::default);
        }
        followers.extend((count..total).map(|partition| {
            Follower {
                connection: &connection,
                shared: &shared,
                queue: &queue,
                source: SubscribedPartition { subscription: id, partition },
                number,
                is_added: count > 0,
            }
            .run()
        }));
        count = total;

        if matches!(timeout(TAKE_WAIT, followers.next()).await, Some(None)) {
            return shared.lock().remove(id);
        }
    }
}

impl Follower<'_> {
    /// Keeps a member at the partition's dispatcher, and attaches a new one whenever the dispatcher has forgotten it.
    async fn run(self) {
        let mut was_active = false;
        let mut was_attached = false;
        loop {
            let outcome = match self.attach(was_active).await {
                Ok(member) => {
                    was_attached = true;
                    tokio::select! {
                        end = self.take(member, &mut was_active) => end,
                        end = self.update(member) => end,
                    }
                }
                // Another consumer was faster after a failover. A stopped one may attach, and settle what it has.
                Err(error) if error.is(Kind::Denied) && std::mem::take(&mut was_attached) => {
                    self.shared.lock().fail(self.source.subscription, error);
                    Ok(End::Forgotten)
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(End::Left) => return,
                Ok(End::Forgotten) => sleep(RETRY_PAUSE).await,
                Err(error) => return self.shared.lock().abandon(self.source, error),
            }
        }
    }

    /// Asks the dispatcher. Retries for as long as the partition has no leader, unless the subscription is leaving.
    async fn ask(&self, ask: QueueRequest) -> Result<QueueReply> {
        let partition = self.source.partition.try_into().unwrap_or(0);
        loop {
            match self.connection.routing().ask(self.queue, partition, ask.clone()).await {
                Err(error)
                    if !error.is(Kind::NotFound)
                        && self.inspect(SubscriptionState::is_leaving) == Some(false) => {}
                outcome => return outcome,
            }
        }
    }

    /// Reads the subscription's state under the lock. `None` if the subscription is gone.
    fn inspect<T>(&self, read: impl FnOnce(&SubscriptionState) -> T) -> Option<T> {
        self.shared.lock().subscription(self.source.subscription).map(|it| read(it))
    }

    /// Waits until `probe` returns a value for the subscription's state. Fails if the subscription is gone.
    async fn until<T>(
        &self,
        mut probe: impl FnMut(&mut SubscriptionState, Option<u32>) -> Option<T>,
    ) -> Result<T> {
        poll_fn(|context| {
            let mut state = self.shared.lock();
            let shared_prefetch = state.shared_prefetch_for(self.source.subscription);
            let Some(subscription) = state.subscription(self.source.subscription) else {
                return Poll::Ready(Err(incomplete()));
            };

            match probe(subscription, shared_prefetch) {
                Some(value) => Poll::Ready(Ok(value)),
                None => subscription.wait(self.source.partition, context),
            }
        })
        .await
    }

    /// The offset of the next message of a stream queue. It is looked up once, so that a failover skips nothing.
    async fn position(&self, start: StreamStart) -> Result<StreamPosition> {
        let SubscribedPartition { subscription: id, partition: index } = self.source;
        if let Some(known) = self.inspect(|it| it.partitions[index].position).flatten() {
            return Ok(known);
        }

        let remote = &self.connection.routing().remote;
        let topic = self.connection.agent().gateway().current(self.queue.topic)?;
        let partition = PartitionId::of(&topic, index.try_into().unwrap_or(0));
        let locate = |at| remote.locate(partition, at);
        let start = if self.is_added { StreamStart::First } else { start };
        // An election during the search must count as one after it.
        let epoch = remote.epoch(partition);
        let offset = match start {
            StreamStart::First => 0,
            StreamStart::Last => locate(Position::End).await? - 1,
            StreamStart::Next => locate(Position::AfterWritten).await?,
            StreamStart::Offset(offset) => offset,
            StreamStart::Time(ms) => locate(Position::WrittenSince(ms.max(0))).await?,
            StreamStart::Age(ms) => {
                locate(Position::WrittenSince((remote.now_ms() - ms).max(0))).await?
            }
        };

        let first = remote.node().image().topology().queue_start(topic.id, partition.number);
        let offset = if first.0 > 0 { offset.max(first.0) } else { offset };

        let is_named = matches!(start, StreamStart::Offset(_));
        let position = StreamPosition { offset, epoch: (!is_named).then_some(epoch) };
        if let Some(subscription) = self.shared.lock().subscription(id) {
            subscription.partitions[index].position = Some(position);
        }
        Ok(position)
    }

    /// Attaches a new member to the dispatcher, and returns its id. The member claims the messages that the client holds.
    async fn attach(&self, was_active: bool) -> Result<u64> {
        let (options, claims) =
            self.shared.lock().begin_member(self.source).ok_or_else(incomplete)?;
        let caller = self.connection.agent().caller();
        let owner = self.connection.owner();
        let who = ConsumerView {
            tag: options.tag.clone(),
            user: caller.name().to_owned(),
            address: caller.address().to_string(),
            node: owner.node.0,
        };

        let member = self.connection.routing().node().env.random.next_u64();
        let is_settled = options.is_settled;
        let stream = if self.queue.rules.is_stream() {
            let usual = if options.is_browser { StreamStart::First } else { StreamStart::Next };
            let StreamPosition { offset, epoch } =
                Box::pin(self.position(options.start.unwrap_or(usual))).await?;
            Some(Box::new(StreamReading {
                position: offset,
                epoch,
                filter: options.stream_filter.clone(),
            }))
        } else {
            None
        };

        let origin = Origin {
            connection: self.connection.id(),
            number: self.number,
            prefetch: self.inspect(SubscriptionState::prefetch).flatten(),
            is_settled,
        };
        let attach = QueueRequest::Attach(Box::new(crate::driver::rpc::Attach {
            member,
            node: (owner.node, owner.epoch),
            options: Box::new(options),
            who: Box::new(who),
            was_active,
            claims,
            origin,
            stream: stream.map(|reading| *reading).unwrap_or_default(),
        }));

        let is_attached = matches!(self.ask(attach).await?, QueueReply::Attached);
        Kind::Denied.unless(
            is_attached,
            format_args!("queue {} in exclusive use", self.queue.declared.name),
        )?;
        self.shared.lock().attached(self.source);
        Ok(member)
    }

    /// Fetches the member's deliveries into the mailbox, within the memory budget and the fetch quota.
    async fn take(&self, member: u64, was_active: &mut bool) -> Result<End> {
        let agent = self.connection.agent();
        let mut received = 0;
        let mut room = agent.room(&self.queue.declared.name.local);
        let mut pause = None::<broker::security::Pause>;
        let mut wait_max = TAKE_WAIT;
        loop {
            let has_room = |subscription: &mut SubscriptionState, _| {
                let is_plentiful = || agent.gateway().budget().deliveries().is_plentiful();
                let bytes = subscription.mailbox_bytes;
                (bytes < FREE_BYTES || (bytes < WAITING_DELIVERY_BYTES_MAX && is_plentiful()))
                    .then_some(())
            };

            let waiting = async {
                poll_fn(|context| pause.as_mut().map_or(Poll::Ready(()), |it| it.poll(context)))
                    .await;
                if room.is_refused() {
                    room.turn().await;
                    return Ok(());
                }
                self.until(has_room).await
            };

            let wants = timeout(std::mem::replace(&mut wait_max, TAKE_WAIT), waiting)
                .await
                .transpose()?
                .is_some();

            // The member keeps its position among those that wait for memory, and the others do not have to wait for this answer.
            let answer = tokio::select! {
                biased;
                answer = self.ask(QueueRequest::Take { member, received, wants }) => answer?,
                never = room.turn().then(|()| std::future::pending()) => never,
            };

            // The ACLs may have changed during the wait.
            if let Err(error) =
                self.connection.require_on_queue(Action::Read, &self.queue.declared.name.local)
            {
                self.shared.lock().fail(self.source.subscription, error);
            }

            let QueueReply::Taken { epoch, mut messages } = answer else {
                // A member that leaves is forgotten before its last update is answered.
                return if self.inspect(SubscriptionState::is_leaving) == Some(true) {
                    std::future::pending().await
                } else {
                    Ok(End::Forgotten)
                };
            };

            // The dispatcher sends the messages again until they are confirmed.
            if wants && room.keep(&mut messages, |it| &mut it.record) && !messages.is_empty() {
                pause = agent
                    .pause_for(QuotaKind::Fetch, messages.iter().map(|it| it.record.len()).sum());
                wait_max = CONFIRM_WAIT;
                received += messages.len() as u64;
                *was_active = true;
                self.shared.lock().arrive(self.source, epoch, messages);
            }
        }
    }

    /// Sends the member's settlements and delivery limits to the dispatcher, until the member leaves or is forgotten.
    async fn update(&self, member: u64) -> Result<End> {
        loop {
            let update = self
                .until(|subscription, shared_prefetch| {
                    subscription.update(self.source.partition, shared_prefetch)
                })
                .await?;
            let leaves = update.leaves;
            let QueueReply::Updated { sent, ready } =
                self.ask(QueueRequest::Update { member, update }).await?
            else {
                return Ok(End::Forgotten);
            };

            self.shared.lock().updated(self.source, sent, ready);
            if leaves {
                return Ok(End::Left);
            }
        }
    }
}
