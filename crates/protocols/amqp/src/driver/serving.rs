//! What a node does for its queues: it passes requests to dispatchers, starts those that have work,
//! and removes what has lost its owner.

use super::rpc::{DirectReplies, DispatcherRequest};
use gateway::limits::COMMIT_TIMEOUT;
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::topology::Owner;
use broker::{Image, Partition};
use env::clock::{sleep, timeout};
use gateway::limits::UNAVAILABLE_TIME_MAX;
use gateway::link::Validity;
use gateway::{Eviction, Kind, Result, unavailable};
use records::Offset;
use tokio::sync::{mpsc, oneshot};

use super::capacity::ReleaseCapacity;
use super::dispatcher::run_dispatcher;
use super::idle_consumers::IdleConsumerProgress;
use super::queue_manager::QueueManager;
use super::rpc::{Depth, FetchWait, NodeHeartbeat, QueueRequest, QueueResponse};
use super::sealing::Unseal;
use super::slots::{
    DispatcherKey, DispatcherMessage, DispatcherSlot, IdleSummary, Responder,
    needs_running_dispatcher,
};
use crate::limits::CONSUMER_HEARTBEAT_INTERVAL;

/// The longest and the shortest time between two runs of the maintenance.
const MAINTENANCE_INTERVAL_MAX: Duration = Duration::from_secs(1);
const MAINTENANCE_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// What to do with the delayed messages of a partition that are not due yet.
#[derive(Clone, Copy)]
enum DelayedAction {
    Count,
    Discard,
}

/// Which running dispatchers have to look at the metadata again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WakeScope {
    /// A node has come, gone or fallen silent, or a policy has changed.
    All,
    DeletedQueues,
}

impl QueueManager {
    /// Registers this node's handlers for the requests that other nodes send about AMQP queues.
    pub(crate) fn register_rpc_handlers(self: &Arc<QueueManager>) {
        let link = self.node().link();
        link.serve(self, QueueManager::handle_dispatcher_request);
        link.serve(
            self,
            async |queue_manager: Arc<QueueManager>, _: NodeHeartbeat, validity: Validity| {
                queue_manager.record_heard_from(validity.sender);
            },
        );
        link.serve(self, QueueManager::handle_seal);
        link.serve(
            self,
            async |queue_manager: Arc<QueueManager>, request: Unseal, _| {
                queue_manager.handle_unseal(&request);
                Ok(())
            },
        );
        link.serve(self, QueueManager::handle_reserve_capacity);
        self.internal_client
            .router
            .serve(self, QueueManager::handle_count_earlier_grants);
        link.serve(
            self,
            async |queue_manager: Arc<QueueManager>, request: ReleaseCapacity, _| {
                queue_manager.handle_release_capacity(&request);
                Ok(())
            },
        );
        self.internal_client
            .router
            .serve(self, super::node_stats::handle_node_stats_request);
        self.internal_client
            .router
            .serve(self, |queue_manager, replies| async move {
                Ok(queue_manager.handle_direct_replies(replies))
            });
    }

    /// Passes RabbitMQ direct replies to their consumer on this node, and responds with how many it
    /// has accepted. An empty list says that replies were lost, which cancels the consumer.
    fn handle_direct_replies(&self, DirectReplies(token, records): DirectReplies) -> QueueResponse {
        let consumer = self
            .reply_consumers
            .lock()
            .get(&token)
            .and_then(Weak::upgrade);
        let Some(consumer) = consumer else {
            return QueueResponse::UnknownConsumer;
        };
        if records.is_empty() {
            self.reply_consumers.lock().remove(&token);
            consumer.mark_replies_missed(token);
        }
        let accepted = records
            .into_iter()
            .take_while(|record| consumer.deliver_reply(token, record.clone()));
        QueueResponse::Updated {
            sent_count: accepted.count() as u64,
            ready_count: 0,
        }
    }

    /// Passes a request to the dispatcher of a queue's partition on this node, and waits for its
    /// response. Counts and purges also cover the delayed messages, which the dispatcher does not
    /// see.
    pub(super) async fn handle_dispatcher_request(
        self: Arc<QueueManager>,
        dispatcher_request: DispatcherRequest,
        validity: Validity,
    ) -> Result<QueueResponse> {
        let DispatcherRequest((topic, queue_id, partition_index), request) = dispatcher_request;
        // Each request that shows a consumer alive counts for its node too. The node's silence
        // wakes the dispatchers only once, and the consumer's has to be as long by then.
        if matches!(
            request,
            QueueRequest::Attach(_) | QueueRequest::Fetch { .. } | QueueRequest::Update { .. }
        ) {
            self.record_heard_from(validity.sender);
        }
        let fetch_wait = match request {
            QueueRequest::Fetch { wait, .. } => Some(wait),
            _ => None,
        };
        let (sender, response) = oneshot::channel();
        let responder = Responder { sender, validity };
        let (delayed_count, delayed_bytes) = match &request {
            QueueRequest::Count { .. } | QueueRequest::CountAll { .. } => {
                Box::pin(self.process_delayed_messages(
                    (topic, queue_id, partition_index),
                    DelayedAction::Count,
                ))
                .await?
            }
            QueueRequest::Purge => {
                let partition = self.leader_partition(topic, partition_index)?;
                let transactions_ended = Box::pin(wait_for_open_transactions(&self, &partition));
                let is_stable =
                    timeout(COMMIT_TIMEOUT + COMMIT_TIMEOUT / 2, transactions_ended).await;
                Kind::Conflict.ensure(
                    is_stable.is_some(),
                    "messages wait behind an open transaction; purge again when that has ended",
                )?;
                Box::pin(self.process_delayed_messages(
                    (topic, queue_id, partition_index),
                    DelayedAction::Discard,
                ))
                .await?
            }
            _ => (0, 0),
        };

        send_to_dispatcher(
            &self,
            (topic, queue_id, partition_index),
            Some((request, responder)),
        )?;
        let response = if fetch_wait.is_some_and(|wait| wait != FetchWait::Unlimited) {
            timeout(CONSUMER_HEARTBEAT_INTERVAL, response)
                .await
                .unwrap_or(Ok(QueueResponse::Fetched {
                    epoch: 0,
                    messages: Vec::new(),
                }))
        } else {
            response.await
        };

        let mut response = response.map_err(|_| unavailable("the queue is changing its leader"))?;
        if let QueueResponse::Counted(depth) = &mut response {
            depth.ready += delayed_count;
            depth.bytes += delayed_bytes;
        }
        Ok(response)
    }

    /// Counts or discards the delayed messages of a queue's partition that are not due yet. Returns
    /// their number and, for a queue with a limit, their bytes.
    ///
    /// The dispatcher has to be asked afterwards, so that no message is missed when it becomes due.
    /// A topic that existed before its queue is left alone, because its delayed messages belong to
    /// other consumers too.
    async fn process_delayed_messages(
        &self,
        (topic, queue_id, partition_index): DispatcherKey,
        action: DelayedAction,
    ) -> Result<(i64, i64)> {
        let queue = self.node().image().topology().queue_of(topic).cloned();
        let Some(queue) = queue.filter(|queue| queue.id == queue_id && queue.owns_topic) else {
            return Ok((0, 0));
        };

        let partition = self.leader_partition(topic, partition_index)?;
        let delays = &self.internal_client.drivers.delays;
        if !partition.delays_delivery() {
            return Ok((0, 0));
        }
        let waiting = match action {
            DelayedAction::Count => delays.delayed_backlog(&partition).await?,
            DelayedAction::Discard => delays.discard_delayed(&partition).await?,
        };
        Ok((
            waiting.count,
            if queue.arguments.is_limited() {
                waiting.bytes
            } else {
                0
            },
        ))
    }

    /// The node's background task for queues. After each change of the metadata, it closes all
    /// connections if the node was fenced or is cut off, starts the dispatchers that have work,
    /// tends the idle consumers, and deletes the exclusive queues of ended connections.
    ///
    /// It runs as long as the gateway does, and wakes rarely while there is neither a queue nor a
    /// connection.
    pub(crate) async fn run_maintenance(self: Arc<QueueManager>) {
        let mut metadata_changes = self.node().applied_version.subscribe();
        let mut last_in_contact_at = self.now();
        let live_broker_epochs = |image: &Image| {
            Vec::from_iter(
                image
                    .brokers()
                    .filter(|broker| !broker.fenced)
                    .map(|broker| (broker.id, broker.epoch)),
            )
        };

        let mut live_brokers = live_broker_epochs(&self.node().image());
        let mut deletion_task = None::<tokio::task::AbortHandle>;
        let mut policies = Vec::new();
        let mut idle_consumer_progress = IdleConsumerProgress::default();
        loop {
            let image = self.node().image();
            let node = self.node();
            let previous_brokers = std::mem::replace(&mut live_brokers, live_broker_epochs(&image));
            if !node.is_cut_off_from_quorum() {
                last_in_contact_at = self.now();
            }

            // The other nodes have taken this node's exclusive queues and deliveries away, or soon
            // will.
            if previous_brokers.iter().any(|registration| {
                registration.0 == node.id && !live_brokers.contains(registration)
            }) || self.now() > last_in_contact_at + UNAVAILABLE_TIME_MAX
            {
                self.evictions.send_replace(Eviction::Lost);
            }

            let current_policies = image
                .topology()
                .policies()
                .chain(image.topology().operator_policies());
            let previous_policies =
                std::mem::replace(&mut policies, current_policies.cloned().collect());
            let has_silent_node = self.forget_silent_nodes();
            let has_changed = has_silent_node
                || previous_brokers != live_brokers
                || previous_policies != policies;
            start_and_wake_dispatchers(
                &self,
                &image,
                if has_changed {
                    WakeScope::All
                } else {
                    WakeScope::DeletedQueues
                },
            );
            self.tend_idle_consumers(&mut idle_consumer_progress);

            let orphaned_queues = Vec::from_iter(
                image
                    .topology()
                    .queues()
                    .filter(|queue| {
                        queue
                            .declaration
                            .owner
                            .is_some_and(|owner| self.must_clean_up_after(&image, owner))
                    })
                    .cloned(),
            );
            if !orphaned_queues.is_empty()
                && deletion_task.as_ref().is_none_or(|task| task.is_finished())
            {
                let queue_manager = self.clone();
                deletion_task = self.internal_client.spawn(async move {
                    queue_manager.delete_exclusive_queues(orphaned_queues).await;
                });
            }

            let is_unused =
                image.topology().queues().next().is_none() && self.connections.lock().is_empty();
            drop(image);
            self.traffic.update_rates(node, self.now());
            sleep(MAINTENANCE_INTERVAL_MIN).await;
            timeout(
                if is_unused {
                    UNAVAILABLE_TIME_MAX
                } else {
                    MAINTENANCE_INTERVAL_MAX
                },
                metadata_changes.changed(),
            )
            .await;
        }
    }

    /// Whether `owner` is a connection that has ended, and this node has to delete its exclusive
    /// queues. That is the task of the owner's node, or of the controller if that node is gone.
    fn must_clean_up_after(&self, image: &Image, owner: Owner) -> bool {
        let is_registered = image
            .broker(owner.node)
            .is_some_and(|broker| broker.epoch == owner.epoch && !broker.fenced);
        if is_registered {
            owner.node == self.node().id && !self.connections.lock().contains_key(&owner.token)
        } else {
            image.controller() == Some(self.node().id)
        }
    }
}

/// Waits for the end of the transactions that are open now. Confirmed messages may lie behind them.
async fn wait_for_open_transactions(queue_manager: &QueueManager, partition: &Arc<Partition>) {
    let end = partition.high_watermark();
    let replicas = &queue_manager.internal_client.replicas;
    while replicas
        .last_stable_offset(partition)
        .await
        .unwrap_or_else(|_| partition.last_stable_offset())
        < end
    {
        sleep(MAINTENANCE_INTERVAL_MIN).await;
    }
}

/// Passes a request to the dispatcher of a queue's partition, and starts the dispatcher if
/// necessary. A `request` of `None` only wakes or starts it. A count for an idle queue gets its
/// response without a dispatcher, where that is possible.
fn send_to_dispatcher(
    queue_manager: &Arc<QueueManager>,
    key @ (topic, queue_id, partition_index): DispatcherKey,
    request: DispatcherMessage,
) -> Result<()> {
    let mut slots = queue_manager.dispatchers.lock();
    // Under the lock, so that the count after a seal includes each consumer that has passed here.
    if matches!(request, Some((QueueRequest::Attach(_), _)))
        && queue_manager
            .leader_partition(topic, partition_index)?
            .are_appends_blocked()
    {
        return Err(unavailable("the queue is about to be deleted"));
    }

    let summary = match slots.get(&key) {
        Some(DispatcherSlot::Running(requests)) => {
            return requests
                .send(request)
                .map_err(|_| unavailable("the node stops"));
        }
        Some(DispatcherSlot::Idle(summary)) => Some(summary.clone()),
        None => None,
    };
    if let Some((QueueRequest::Activity, responder)) = request {
        drop(responder.send(QueueResponse::Activity([0.0; 2], Vec::new())));
        return Ok(());
    }

    let queue = queue_manager
        .node()
        .image()
        .topology()
        .queue_of(topic)
        .filter(|queue| queue.id == queue_id)
        .cloned();
    let queue = queue.ok_or_else(|| unavailable("the leader does not know the queue"))?;
    let partition = queue_manager.leader_partition(topic, partition_index)?;
    let summary = summary.filter(|summary| summary.leader_epoch == partition.leader_epoch());

    // A queue on an existing topic has to store where it begins, so that it can count what is
    // deleted from there on.
    let has_new_topic = queue.owns_topic
        && queue_manager
            .node()
            .image()
            .topology()
            .queue_starts(topic)
            .is_none();
    let may_stay_idle = !needs_running_dispatcher(&queue)
        && (has_new_topic || queue.arguments.is_stream() || summary.is_some());
    match (
        request,
        idle_ready_count(queue_manager, &partition, summary.as_ref()),
    ) {
        (Some((QueueRequest::Count { .. }, responder)), Some(ready)) if may_stay_idle => {
            drop(responder.send(QueueResponse::Counted(Depth {
                ready,
                ..Depth::default()
            })));
        }
        (request, _) => {
            let (requests, inbox) = mpsc::unbounded_channel();
            let _ = requests.send(request);
            slots.insert(key, DispatcherSlot::Running(requests));
            queue_manager.internal_client.spawn(run_dispatcher(
                queue_manager.clone(),
                key,
                queue,
                partition,
                summary,
                inbox,
            ));
        }
    }
    Ok(())
}

/// Goes through this node's dispatchers after a change of the metadata. Wakes the running ones in
/// `wake_scope`, and forgets the idle ones whose queue is gone. Starts those that have work without
/// a request: an expired message, or a queue with TTLs, limits or dead letters.
fn start_and_wake_dispatchers(
    queue_manager: &Arc<QueueManager>,
    image: &Image,
    wake_scope: WakeScope,
) {
    let now_ms = queue_manager.internal_client.now_ms();
    let mut to_start = Vec::new();
    let mut slots = queue_manager.dispatchers.lock();
    slots.retain(|key @ (topic, queue_id, _), slot| {
        let exists = image
            .topology()
            .queue_of(*topic)
            .is_some_and(|queue| queue.id == *queue_id);
        match slot {
            DispatcherSlot::Running(requests) if wake_scope == WakeScope::All || !exists => {
                drop(requests.send(None));
            }
            DispatcherSlot::Running(_) => {}
            DispatcherSlot::Idle(summary) if summary.expires_ms.is_some_and(|ms| ms <= now_ms) => {
                // The summary's count is out of date from now on, which this end offset shows.
                summary.high_watermark = Offset::MAX;
                summary.expires_ms = None;
                to_start.push(*key);
            }
            DispatcherSlot::Idle(_) => return exists,
        }
        true
    });

    for queue in image
        .topology()
        .queues()
        .filter(|queue| needs_running_dispatcher(queue))
    {
        let partitions = (0..).zip(
            image
                .topic_by_id(queue.topic)
                .into_iter()
                .flat_map(|topic| &topic.partitions),
        );
        let leader_keys = partitions
            .filter(|(_, partition)| partition.leader == Some(queue_manager.node().id))
            .map(|(partition_index, _)| (queue.topic, queue.id, partition_index));
        to_start.extend(
            leader_keys.filter(|key| !matches!(slots.get(key), Some(DispatcherSlot::Running(_)))),
        );
    }

    drop(slots);
    for key in to_start {
        drop(send_to_dispatcher(queue_manager, key, None));
    }
}

/// Returns how many messages wait in a partition, if that is known without a dispatcher: because
/// the closed log is empty, or because the `summary` of the last dispatcher is still valid.
fn idle_ready_count(
    queue_manager: &QueueManager,
    partition: &Partition,
    summary: Option<&IdleSummary>,
) -> Option<i64> {
    if partition
        .closed_log_offsets()
        .is_some_and(|(start, end)| start == end)
    {
        return Some(0);
    }
    let is_valid = |summary: &&IdleSummary| {
        summary.high_watermark == partition.high_watermark()
            && (summary.ready_count == 0
                || partition.log_start() <= summary.first_unfinished_offset)
            && summary
                .expires_ms
                .is_none_or(|ms| ms > queue_manager.internal_client.now_ms())
    };
    summary.filter(is_valid).map(|summary| {
        summary
            .ready_count
            .min(summary.high_watermark - partition.log_start())
            .max(0)
    })
}
