//! The task of a subscription: it keeps a consumer attached to the dispatcher of each partition,
//! whichever node that runs on.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use broker::access::{Action, QuotaKind};
use broker::budget::SMALL_DELIVERY_BYTES_MAX;
use broker::topology::Queue;
use env::clock::{sleep, timeout};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use gateway::{Kind, PartitionId, Position, Result, incomplete_response};
use tokio::sync::watch;

use super::events::SubscriptionId;
use super::state::SharedChannelState;
use super::subscription::{StreamPosition, SubscribedPartition, SubscriptionState};
use crate::driver::consumer_watches::Leaders;
use crate::driver::rpc::{
    ConsumerOrigin, ConsumerView, FetchWait, QueueRequest, QueueResponse, StreamCursor, StreamStart,
};
use crate::limits::CONSUMER_HEARTBEAT_INTERVAL;
use crate::session::connection::VhostConnection;

/// The backoff before a consumer attaches again.
const REATTACH_BACKOFF: Duration = Duration::from_millis(10);

/// A consumer that wants no more messages confirms the last ones after this time, so that the
/// dispatcher can drop them.
const CONFIRM_DELAY: Duration = Duration::from_millis(20);

/// Consumes one partition of a queue for a subscription, through the dispatcher at that partition's
/// leader.
struct PartitionTask<'a> {
    connection: &'a VhostConnection,
    shared: &'a SharedChannelState,
    queue: &'a Queue,
    partition: SubscribedPartition,
    /// See [`ConsumerOrigin::subscription_token`].
    subscription_token: u64,
    /// The topic has got the partition after the subscription began.
    is_new_partition: bool,
}

/// Why a consumer has ended at its dispatcher.
enum ConsumerEnd {
    Left,
    UnknownToDispatcher,
}

/// Runs a task for each partition of a subscription's queue, also for those that are added later.
/// Removes the subscription once all tasks have ended.
pub(super) async fn run_subscription(
    connection: VhostConnection,
    shared: Arc<SharedChannelState>,
    id: SubscriptionId,
    queue: Arc<Queue>,
) {
    let mut tasks = FuturesUnordered::new();
    let mut task_count = 0;
    let subscription_token = connection.queue_manager().node().env.random.next_u64();
    let mut leaders = connection.queue_manager().watch_leaders(&queue);
    let mut permission_checks = connection
        .queue_manager()
        .consumer_watches
        .permission_checks
        .subscribe();
    loop {
        // A topic can get more partitions.
        let partition_count = connection
            .queue_manager()
            .partition_indexes(&queue)
            .len()
            .max(task_count);
        if let Some(subscription) = shared.lock().subscription(id) {
            subscription
                .partitions
                .resize_with(partition_count, Default::default);
        }
        tasks.extend((task_count..partition_count).map(|partition| {
            PartitionTask {
                connection: &connection,
                shared: &shared,
                queue: &queue,
                partition: SubscribedPartition {
                    subscription: id,
                    partition,
                },
                subscription_token,
                is_new_partition: task_count > 0,
            }
            .run()
        }));
        task_count = partition_count;

        tokio::select! {
            biased;
            Ok(()) = leaders.changed() => {}
            Ok(()) = permission_checks.changed() => check_permission(&connection, &shared, id, &queue),
            ended = tasks.next() => if ended.is_none() {
                return shared.lock().remove(id);
            },
        }
    }
}

/// Fails a subscription whose client may no longer read its queue.
fn check_permission(
    connection: &VhostConnection,
    shared: &SharedChannelState,
    id: SubscriptionId,
    queue: &Queue,
) {
    if let Err(error) = connection.require_on_queue(Action::Read, &queue.declaration.name.local) {
        shared.lock().fail_subscription(id, error);
    }
}

impl PartitionTask<'_> {
    /// Keeps a consumer attached to the partition's dispatcher until the subscription ends.
    /// Attaches anew whenever the dispatcher does not know it, as after a failover. Meanwhile it
    /// fetches messages, and sends settlements.
    async fn run(self) {
        let mut was_active = false;
        let mut was_attached = false;
        loop {
            let outcome = match self.attach(was_active).await {
                Ok(consumer_id) => {
                    was_attached = true;
                    tokio::select! {
                        end = self.fetch_messages(consumer_id, &mut was_active) => end,
                        end = self.send_updates(consumer_id) => end,
                    }
                }
                // An exclusive consumer was faster after a failover. A stopped one may attach, and
                // settle what it has.
                Err(error) if error.is(Kind::Denied) && was_attached => {
                    was_attached = false;
                    self.shared
                        .lock()
                        .fail_subscription(self.partition.subscription, error);
                    Ok(ConsumerEnd::UnknownToDispatcher)
                }
                Err(error) => Err(error),
            };
            match outcome {
                Ok(ConsumerEnd::Left) => return,
                Ok(ConsumerEnd::UnknownToDispatcher) => sleep(REATTACH_BACKOFF).await,
                Err(error) => return self.shared.lock().on_dispatcher_lost(self.partition, error),
            }
        }
    }

    /// Sends a request to the partition's dispatcher. Retries for as long as the partition has no
    /// leader, unless the queue is deleted or the subscription is ending.
    async fn call_dispatcher(&self, request: QueueRequest) -> Result<QueueResponse> {
        let partition = self.partition.partition.try_into().unwrap_or(0);
        loop {
            match self
                .connection
                .queue_manager()
                .call_dispatcher(self.queue, partition, request.clone())
                .await
            {
                Err(error)
                    if !error.is(Kind::NotFound)
                        && self.read_state(SubscriptionState::is_leaving) == Some(false) => {}
                outcome => return outcome,
            }
        }
    }

    /// Confirms the first `received_count` deliveries, and waits for further ones as `wait` says.
    ///
    /// An unlimited wait is tried only once. After a failure or a change of leader, an ordinary call
    /// takes over, with its retries and its timers.
    async fn fetch(
        &self,
        leaders: &mut watch::Receiver<Leaders>,
        consumer_id: u64,
        received_count: u64,
        wait: FetchWait,
    ) -> Result<QueueResponse> {
        let request = |wait| QueueRequest::Fetch {
            consumer_id,
            received_count,
            wait,
        };
        if wait != FetchWait::Unlimited {
            return self.call_dispatcher(request(wait)).await;
        }

        let queue_manager = self.connection.queue_manager();
        let partition = self.partition.partition;
        match queue_manager
            .fetch_from_current_leader(self.queue, partition, leaders, request(wait))
            .await
        {
            Some(response) => Ok(response),
            None => self.call_dispatcher(request(FetchWait::Limited)).await,
        }
    }

    /// Reads the subscription's state under the lock. `None` if the subscription is gone.
    fn read_state<T>(&self, read: impl FnOnce(&SubscriptionState) -> T) -> Option<T> {
        self.shared
            .lock()
            .subscription(self.partition.subscription)
            .map(|state| read(state))
    }

    /// Waits until `probe` returns a value. It gets the subscription's state and its part of the
    /// channel's shared prefetch. Fails if the subscription is gone.
    async fn wait_for<T>(
        &self,
        mut probe: impl FnMut(&mut SubscriptionState, Option<u32>) -> Option<T>,
    ) -> Result<T> {
        poll_fn(|context| {
            let mut state = self.shared.lock();
            let shared_prefetch = state.shared_prefetch_for(self.partition.subscription);
            let Some(subscription) = state.subscription(self.partition.subscription) else {
                return Poll::Ready(Err(incomplete_response()));
            };

            match probe(subscription, shared_prefetch) {
                Some(value) => Poll::Ready(Ok(value)),
                None => subscription.register_waker(self.partition.partition, context),
            }
        })
        .await
    }

    /// Returns the offset at which a consumer continues in this partition of a stream queue.
    /// `start` is its `x-stream-offset`, which is resolved only once, so that a failover skips
    /// nothing.
    async fn stream_position(&self, start: StreamStart) -> Result<StreamPosition> {
        let SubscribedPartition {
            subscription: id,
            partition: index,
        } = self.partition;
        if let Some(resolved) = self
            .read_state(|state| state.partitions[index].position)
            .flatten()
        {
            return Ok(resolved);
        }

        let internal_client = &self.connection.queue_manager().internal_client;
        let topic = self
            .connection
            .agent()
            .gateway()
            .topic_by_id(self.queue.topic)?;
        let partition = PartitionId::of(&topic, index.try_into().unwrap_or(0));
        let locate = |target| internal_client.resolve_offset(partition, target);
        // Everything in a partition that was added after the subscription began is new to it.
        let start = if self.is_new_partition {
            StreamStart::First
        } else {
            start
        };
        // An election during the search must count as one after it.
        let epoch = internal_client.leader_epoch(partition);
        let offset = match start {
            StreamStart::First => 0,
            StreamStart::Last => locate(Position::End).await? - 1,
            StreamStart::Next => locate(Position::AfterWritten).await?,
            StreamStart::Offset(offset) => offset,
            StreamStart::Time(ms) => locate(Position::WrittenSince(ms.max(0))).await?,
            StreamStart::Age(ms) => {
                locate(Position::WrittenSince(
                    (internal_client.now_ms() - ms).max(0),
                ))
                .await?
            }
        };

        // A queue that has taken over the topic of a deleted one begins after that queue's
        // messages.
        let queue_start = internal_client
            .node()
            .image()
            .topology()
            .queue_start(topic.id, partition.number);
        let offset = if queue_start.0 > 0 {
            offset.max(queue_start.0)
        } else {
            offset
        };

        let is_explicit_offset = matches!(start, StreamStart::Offset(_));
        let position = StreamPosition {
            offset,
            epoch: (!is_explicit_offset).then_some(epoch),
        };
        if let Some(subscription) = self.shared.lock().subscription(id) {
            subscription.partitions[index].position = Some(position);
        }
        Ok(position)
    }

    /// Attaches a new consumer to the partition's dispatcher, and returns its id. The consumer
    /// claims the messages that the client has not settled. `was_active` says that it got messages
    /// from the previous dispatcher, which matters for a single active consumer.
    async fn attach(&self, was_active: bool) -> Result<u64> {
        let (options, claims) = self
            .shared
            .lock()
            .prepare_attach(self.partition)
            .ok_or_else(incomplete_response)?;
        let caller = self.connection.agent().caller();
        let owner = self.connection.owner();
        let identity = ConsumerView {
            tag: options.tag.clone(),
            user: caller.name().to_owned(),
            address: caller.address().to_string(),
            node: owner.node.0,
        };

        let consumer_id = self.connection.queue_manager().node().env.random.next_u64();
        let no_ack = options.no_ack;
        let stream = if self.queue.arguments.is_stream() {
            let default_start = if options.is_browser {
                StreamStart::First
            } else {
                StreamStart::Next
            };
            let StreamPosition { offset, epoch } =
                Box::pin(self.stream_position(options.stream_start.unwrap_or(default_start)))
                    .await?;
            Some(Box::new(StreamCursor {
                position: offset,
                epoch,
                filter: options.stream_filter.clone(),
            }))
        } else {
            None
        };

        let origin = ConsumerOrigin {
            connection: self.connection.id(),
            subscription_token: self.subscription_token,
            prefetch: self.read_state(SubscriptionState::prefetch).flatten(),
            no_ack,
        };
        let request = QueueRequest::Attach(Box::new(crate::driver::rpc::AttachRequest {
            consumer_id,
            node: (owner.node, owner.epoch),
            options: Box::new(options),
            identity: Box::new(identity),
            was_active,
            claims,
            origin,
            stream: stream.map(|cursor| *cursor).unwrap_or_default(),
        }));

        let is_attached = matches!(
            self.call_dispatcher(request).await?,
            QueueResponse::Attached
        );
        Kind::Denied.ensure(
            is_attached,
            format_args!("queue {} in exclusive use", self.queue.declaration.name),
        )?;
        self.shared.lock().on_attached(self.partition);
        Ok(consumer_id)
    }

    /// Fetches the consumer's deliveries from the dispatcher into the subscription's buffer, within
    /// the memory budget and the fetch quota. Sets `was_active` once a message has come. Returns
    /// when the dispatcher no longer knows the consumer.
    async fn fetch_messages(&self, consumer_id: u64, was_active: &mut bool) -> Result<ConsumerEnd> {
        let agent = self.connection.agent();
        let mut received_count = 0;
        let mut reservation = agent.new_delivery_reservation(&self.queue.declaration.name.local);
        let mut quota_pause = None::<broker::security::ClientThrottle>;
        let mut next_timeout = CONSUMER_HEARTBEAT_INTERVAL;
        let mut leaders = self.connection.queue_manager().watch_leaders(self.queue);
        loop {
            let has_buffer_space = |subscription: &mut SubscriptionState, _| {
                let is_plentiful = || agent.gateway().budget().deliveries().is_mostly_free();
                let bytes = subscription.buffer_bytes;
                (bytes < SMALL_DELIVERY_BYTES_MAX
                    || (bytes < WAITING_DELIVERY_BYTES_MAX && is_plentiful()))
                .then_some(())
            };

            let until_capacity = async {
                poll_fn(|context| {
                    quota_pause
                        .as_mut()
                        .map_or(Poll::Ready(()), |pause| pause.poll(context))
                })
                .await;
                if reservation.is_pending() {
                    reservation.wait_for_memory().await;
                    return Ok(());
                }
                self.wait_for(has_buffer_space).await
            };

            // If no capacity turns up in time, the request is only a heartbeat that confirms
            // earlier deliveries.
            let wants_records = timeout(
                std::mem::replace(&mut next_timeout, CONSUMER_HEARTBEAT_INTERVAL),
                until_capacity,
            )
            .await
            .transpose()?
            .is_some();
            let wait = if wants_records {
                FetchWait::Unlimited
            } else {
                FetchWait::Never
            };

            // The reservation keeps its position among those that wait for memory, and the others
            // do not have to wait for this response.
            let response = tokio::select! {
                biased;
                response = self.fetch(&mut leaders, consumer_id, received_count, wait) => response?,
                never = reservation.wait_for_memory().then(|()| std::future::pending()) => never,
            };

            // The ACLs may have changed during the wait.
            check_permission(
                self.connection,
                self.shared,
                self.partition.subscription,
                self.queue,
            );

            let QueueResponse::Fetched {
                epoch,
                mut messages,
            } = response
            else {
                // A consumer that leaves is removed before its last update gets its response.
                return if self.read_state(SubscriptionState::is_leaving) == Some(true) {
                    std::future::pending().await
                } else {
                    Ok(ConsumerEnd::UnknownToDispatcher)
                };
            };

            // The dispatcher sends the messages again until they are confirmed.
            if wants_records
                && reservation.try_attach_to(&mut messages, |message| &mut message.record)
                && !messages.is_empty()
            {
                quota_pause = agent.charge_quota_and_get_pause(
                    QuotaKind::Fetch,
                    messages.iter().map(|message| message.record.len()).sum(),
                );
                next_timeout = CONFIRM_DELAY;
                received_count += messages.len() as u64;
                *was_active = true;
                self.shared
                    .lock()
                    .buffer_messages(self.partition, epoch, messages);
            }
        }
    }

    /// Sends the consumer's settlements and credit to the dispatcher, until the consumer leaves or
    /// the dispatcher no longer knows it.
    async fn send_updates(&self, consumer_id: u64) -> Result<ConsumerEnd> {
        loop {
            let update = self
                .wait_for(|subscription, shared_prefetch| {
                    subscription.next_update(self.partition.partition, shared_prefetch)
                })
                .await?;
            let is_leaving = update.is_leaving;
            let QueueResponse::Updated {
                sent_count,
                ready_count,
            } = self
                .call_dispatcher(QueueRequest::Update {
                    consumer_id,
                    update,
                })
                .await?
            else {
                return Ok(ConsumerEnd::UnknownToDispatcher);
            };

            self.shared
                .lock()
                .on_update_confirmed(self.partition, sent_count, ready_count);
            if is_leaving {
                return Ok(ConsumerEnd::Left);
            }
        }
    }
}
