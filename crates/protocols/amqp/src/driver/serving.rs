//! What a node does for its queues: it passes requests to dispatchers, starts those that have work, and removes what has
//! lost its owner.

use super::rpc::{DirectReplies, DispatcherRequest};
use gateway::limits::COMMIT_TIMEOUT;
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::topology::Owner;
use broker::{Image, Partition};
use env::clock::{sleep, timeout};
use gateway::limits::OBSTACLE_TIME_MAX;
use gateway::{Eviction, Kind, Result, unavailable};
use records::Offset;
use tokio::sync::{mpsc, oneshot};

use super::capacity::Release;
use super::dispatcher::run;
use super::routing::Routing;
use super::rpc::{Depth, QueueReply, QueueRequest};
use super::sealing::Unseal;
use super::slots::{IdleSummary, Key, Reply, Request, Slot, needs_running_dispatcher};
use crate::limits::TAKE_WAIT;

/// The longest and the shortest time between two patrols.
const PATROL_MAX: Duration = Duration::from_secs(1);
const PATROL_MIN: Duration = Duration::from_millis(50);

impl Routing {
    /// Serves the requests of `rpc` at this node.
    pub(crate) fn serve(self: &Arc<Routing>) {
        let link = self.node().link();
        link.serve(self, Routing::answer);
        link.serve(self, Routing::seal);
        link.serve(self, async |routing: Arc<Routing>, request: Unseal, _| {
            routing.unseal(&request);
            Ok(())
        });
        link.serve(self, Routing::grant_room);
        link.serve(self, async |routing: Arc<Routing>, request: Release, _| {
            routing.release_room(&request);
            Ok(())
        });
        self.remote.router.serve(self, super::census::answer);
        self.remote.router.serve(self, |it, replies| async move { Ok(it.take_replies(replies)) });
    }

    /// Passes direct replies to their consumer on this node, and answers how many it has accepted. An empty list cancels the consumer.
    fn take_replies(&self, DirectReplies(token, records): DirectReplies) -> QueueReply {
        let receiver = self.repliers.lock().get(&token).and_then(Weak::upgrade);
        let Some(receiver) = receiver else { return QueueReply::Unknown };
        if records.is_empty() {
            self.repliers.lock().remove(&token);
            receiver.note_missed(token);
        }
        let taken = records.into_iter().take_while(|it| receiver.take_reply(token, it.clone()));
        QueueReply::Updated { sent: taken.count() as u64, ready: 0 }
    }

    /// Passes a request to a dispatcher on this node, and waits for its answer. Counts and purges also cover the delayed messages.
    pub(super) async fn answer(
        self: Arc<Routing>,
        request: DispatcherRequest,
        validity: gateway::link::Validity,
    ) -> Result<QueueReply> {
        let DispatcherRequest((topic, id, number), ask) = request;
        let is_take = matches!(ask, QueueRequest::Take { .. });
        let (sender, answer) = oneshot::channel();
        let reply = Reply { sender, validity };
        let (delayed, delayed_bytes) = match &ask {
            QueueRequest::Count { .. } | QueueRequest::CountAll { .. } => {
                Box::pin(self.delayed((topic, id, number), false)).await?
            }
            QueueRequest::Purge => {
                let partition = self.led_partition(topic, number)?;
                let waiting = Box::pin(until_stable(&self, &partition));
                let is_stable = timeout(COMMIT_TIMEOUT + COMMIT_TIMEOUT / 2, waiting).await;
                Kind::Conflict.unless(
                    is_stable.is_some(),
                    "messages wait behind an open transaction; purge again when that has ended",
                )?;
                Box::pin(self.delayed((topic, id, number), true)).await?
            }
            _ => (0, 0),
        };

        send(&self, (topic, id, number), Some((ask, reply)))?;
        let answer = if is_take {
            timeout(TAKE_WAIT, answer)
                .await
                .unwrap_or(Ok(QueueReply::Taken { epoch: 0, messages: Vec::new() }))
        } else {
            answer.await
        };

        let mut answer = answer.map_err(|_| unavailable("the queue is changing its leader"))?;
        if let QueueReply::Counted(depth) = &mut answer {
            depth.ready += delayed;
            depth.bytes += delayed_bytes;
        }
        Ok(answer)
    }

    /// Counts the delayed messages of a partition that are not due yet, and with `purges` discards them. Returns their number and bytes.
    ///
    /// The dispatcher has to be asked afterwards, so that no message is missed when it becomes due. A topic that existed before its queue
    /// is left alone, because its delayed messages belong to other consumers too.
    async fn delayed(&self, (topic, id, number): Key, purges: bool) -> Result<(i64, i64)> {
        let queue = self.node().image().topology().queue_of(topic).cloned();
        let Some(queue) = queue.filter(|it| it.id == id && it.owns_topic) else {
            return Ok((0, 0));
        };

        let partition = self.led_partition(topic, number)?;
        let delays = &self.remote.drivers.delays;
        let waiting = match (partition.delays_delivery(), purges) {
            (false, _) => return Ok((0, 0)),
            (true, false) => delays.waiting(&partition).await?,
            (true, true) => delays.discard(&partition).await?,
        };
        Ok((waiting.count, if queue.rules.is_limited() { waiting.bytes } else { 0 }))
    }

    /// Follows the metadata: evicts connections if the node has lost its cluster, starts dispatchers,
    /// and deletes the exclusive queues of lost owners.
    /// Runs as long as the gateway does, and sleeps while there is neither a queue nor a connection.
    pub(crate) async fn patrol(self: Arc<Routing>) {
        let mut applied = self.node().applied.subscribe();
        let mut served_at = self.now();
        let registrations = |image: &Image| {
            Vec::from_iter(image.brokers().filter(|it| !it.fenced).map(|it| (it.id, it.epoch)))
        };

        let mut known = registrations(&self.node().image());
        let mut deleting = None::<tokio::task::AbortHandle>;
        let mut policies = Vec::new();
        loop {
            let image = self.node().image();
            let node = self.node();
            let before = std::mem::replace(&mut known, registrations(&image));
            if !node.is_cut_off() {
                served_at = self.now();
            }

            // The other nodes have taken this node's exclusive queues and deliveries away, or soon will.
            if before.iter().any(|it| it.0 == node.id && !known.contains(it))
                || self.now() > served_at + OBSTACLE_TIME_MAX
            {
                self.evictions.send_replace(Eviction::Lost);
            }

            let current = image.topology().policies().chain(image.topology().operator_policies());
            let older = std::mem::replace(&mut policies, current.cloned().collect());
            review(&self, &image, before != known || older != policies);
            let lost = Vec::from_iter(
                image
                    .topology()
                    .queues()
                    .filter(|it| it.declared.owner.is_some_and(|by| self.has_lost(&image, by)))
                    .cloned(),
            );
            if !lost.is_empty() && deleting.as_ref().is_none_or(|it| it.is_finished()) {
                let routing = self.clone();
                deleting = self.remote.spawn(async move { routing.delete_all(lost).await });
            }

            let is_unused =
                image.topology().queues().next().is_none() && self.connections.lock().is_empty();
            drop(image);
            self.traffic.sample(node, self.now());
            sleep(PATROL_MIN).await;
            timeout(if is_unused { OBSTACLE_TIME_MAX } else { PATROL_MAX }, applied.changed())
                .await;
        }
    }

    /// Whether `owner` is a connection that has ended, and this node has to delete its exclusive queues. That is the task of the owner's
    /// node, or of the controller if that node is gone.
    fn has_lost(&self, image: &Image, owner: Owner) -> bool {
        let is_registered =
            image.broker(owner.node).is_some_and(|it| it.epoch == owner.epoch && !it.fenced);
        if is_registered {
            owner.node == self.node().id && !self.connections.lock().contains_key(&owner.token)
        } else {
            image.controller() == Some(self.node().id)
        }
    }
}

/// Waits for the end of the transactions that are open now. Confirmed messages may lie behind them.
async fn until_stable(routing: &Routing, partition: &Arc<Partition>) {
    let end = partition.high_watermark();
    let replicas = &routing.remote.replicas;
    while replicas.stable_end(partition).await.unwrap_or_else(|_| partition.last_stable()) < end {
        sleep(PATROL_MIN).await;
    }
}

/// Passes a request to the dispatcher of a partition, and starts the dispatcher if necessary. Answers counts for an idle queue without
/// starting one, where it can.
fn send(routing: &Arc<Routing>, key @ (topic, id, number): Key, request: Request) -> Result<()> {
    let mut slots = routing.dispatchers.lock();
    // Under the lock, so that the count after a seal includes each consumer that has passed here.
    if matches!(request, Some((QueueRequest::Attach(_), _)))
        && routing.led_partition(topic, number)?.is_sealed()
    {
        return Err(unavailable("the queue is about to be deleted"));
    }

    let summary = match slots.get(&key) {
        Some(Slot::Running(requests)) => {
            return requests.send(request).map_err(|_| unavailable("the node stops"));
        }
        Some(Slot::Idle(summary)) => Some(summary.clone()),
        None => None,
    };
    if let Some((QueueRequest::Activity, reply)) = request {
        drop(reply.send(QueueReply::Active([0.0; 2], Vec::new())));
        return Ok(());
    }

    let queue = routing.node().image().topology().queue_of(topic).filter(|it| it.id == id).cloned();
    let queue = queue.ok_or_else(|| unavailable("the leader does not know the queue"))?;
    let partition = routing.led_partition(topic, number)?;
    let summary = summary.filter(|it| it.epoch == partition.leader_epoch());

    // A queue on an existing topic has to store where it begins, so that it can count what is deleted from there on.
    let has_new_topic =
        queue.owns_topic && routing.node().image().topology().queue_starts(topic).is_none();
    let may_stay_idle = !needs_running_dispatcher(&queue)
        && (has_new_topic || queue.rules.is_stream() || summary.is_some());
    match (request, idle_depth(routing, &partition, summary.as_ref())) {
        (Some((QueueRequest::Count { .. }, reply)), Some(ready)) if may_stay_idle => {
            drop(reply.send(QueueReply::Counted(Depth { ready, ..Depth::default() })));
        }
        (request, _) => {
            let (requests, inbox) = mpsc::unbounded_channel();
            let _ = requests.send(request);
            slots.insert(key, Slot::Running(requests));
            routing.remote.spawn(run(routing.clone(), key, queue, partition, summary, inbox));
        }
    }
    Ok(())
}

/// Starts the dispatchers that have work of their own, and wakes those whose queue is gone. With `wakes_all`, a node has
/// come or gone, or a policy has changed.
fn review(routing: &Arc<Routing>, image: &Image, wakes_all: bool) {
    let now_ms = routing.remote.now_ms();
    let mut due = Vec::new();
    let mut slots = routing.dispatchers.lock();
    slots.retain(|key @ (topic, id, _), slot| {
        let exists = image.topology().queue_of(*topic).is_some_and(|it| it.id == *id);
        match slot {
            Slot::Running(requests) if wakes_all || !exists => drop(requests.send(None)),
            Slot::Running(_) => {}
            Slot::Idle(summary) if summary.expires_ms.is_some_and(|it| it <= now_ms) => {
                summary.end = Offset::MAX;
                summary.expires_ms = None;
                due.push(*key);
            }
            Slot::Idle(_) => return exists,
        }
        true
    });

    for queue in image.topology().queues().filter(|it| needs_running_dispatcher(it)) {
        let partitions =
            (0..).zip(image.topic_by_id(queue.topic).into_iter().flat_map(|it| &it.partitions));
        let led = partitions
            .filter(|(_, partition)| partition.leader == Some(routing.node().id))
            .map(|(number, _)| (queue.topic, queue.id, number));
        due.extend(led.filter(|it| !matches!(slots.get(it), Some(Slot::Running(_)))));
    }

    drop(slots);
    for key in due {
        drop(send(routing, key, None));
    }
}

/// How many messages wait in a partition, if that is known without a dispatcher.
fn idle_depth(
    routing: &Routing,
    partition: &Partition,
    summary: Option<&IdleSummary>,
) -> Option<i64> {
    if partition.at_rest().is_some_and(|(start, end)| start == end) {
        return Some(0);
    }
    let is_valid = |it: &&IdleSummary| {
        it.end == partition.high_watermark()
            && (it.ready == 0 || partition.log_start() <= it.start)
            && it.expires_ms.is_none_or(|it| it > routing.remote.now_ms())
    };
    summary.filter(is_valid).map(|it| it.ready.min(it.end - partition.log_start()).max(0))
}
