//! The tasks for named messages, at the leader of a partition or of a shard of the sessions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::config::Rule;
use broker::entries::Entry;
use broker::error::ReadRefusal;
use broker::queues::{Lease, Line, Selector};
use broker::read::{Isolation, wait_for_more};
use broker::sessions::{PartitionId, Reply, Request};
use broker::{NodeId, Partition, TopicRef};
use env::clock::{sleep, timeout};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use records::{LeaderEpoch, Offset};

use super::reading::delivered;
use super::{Leader, Sharers};
use crate::error::{Kind, Result, unavailable};
use crate::limits::{SHARED_LEASE, SHARED_WAIT};
use crate::named::mapping::{self, topic_id};
use crate::named::record::name_of;
use crate::task::{Done, Fate, Named, Stored};

/// Metadata and settings reach all nodes within this time.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// The pause while a queue is being opened.
const OPENING: Duration = Duration::from_millis(2);

struct Selection {
    rule: Rule,
    filter: Arc<str>,
}

impl Selector for Selection {
    fn matches(&self, _: i32, entry: &Entry) -> bool {
        names::matches(&self.filter, &name_of(&self.rule, &entry.record()))
    }

    fn line(&self, _: &Entry) -> Option<Line> {
        None
    }
}

impl Leader {
    pub(super) fn perform_named(&self, task: Named) -> BoxFuture<'_, Result<Done>> {
        match task {
            Named::Shard(number, request) => self.ask_shard(number, request).boxed(),
            Named::Evict(tokens, why) => async move {
                self.inboxes.evict(&tokens, why).await;
                Ok(Done::default())
            }
            .boxed(),
            Named::Read { partition, from, wait } => {
                self.read(partition, Offset(from), wait).boxed()
            }
            Named::Lease { queue, token, count, prefix, filter } => {
                self.lease_named(queue, (token, count), prefix, filter).boxed()
            }
            Named::EpochEnd { partition, epoch, current } => {
                self.end_of_epoch(partition, epoch, current).boxed()
            }
            Named::Settle { queue, fates } => self.settle_all(queue, fates).boxed(),
            Named::Takers { generation, topic, names } => async move {
                let reply = self.sharers()?.takers(generation, &topic, &names);
                Ok(Done { reply: Some(Box::new(reply)), ..Done::default() })
            }
            .boxed(),
            Named::Returned(generation) => async move {
                self.sharers()?.note_return(generation);
                Ok(Done::default())
            }
            .boxed(),
        }
    }

    fn sharers(&self) -> Result<Arc<dyn Sharers>> {
        let sharers = self.sharers.get().and_then(Weak::upgrade);
        sharers.ok_or_else(|| unavailable("the node starts or stops"))
    }

    fn led_by_id(&self, id: PartitionId) -> Result<Arc<Partition>> {
        Ok(self.replicas.topic(TopicRef::Id(topic_id(id)))?.partition(id.number)?)
    }

    async fn end_of_epoch(&self, id: PartitionId, epoch: i32, current: i32) -> Result<Done> {
        let partition = self.led_by_id(id)?;
        let is_current = partition.leader_epoch().0 >= current && !self.node.is_cut_off();
        Kind::Unavailable.unless(is_current, "the partition may have a newer leader")?;
        let log = self.replicas.cold_reads.run(move || partition.log()).await;
        let log = log.map_err(unavailable)?.map_err(unavailable)?;
        let end = log.end_of_epoch(LeaderEpoch(epoch)).map(|it| it.1.into());
        end.ok_or_else(|| unavailable("the leader has not begun its epoch"))
    }

    /// Whether a shard has offsets that a log may have lost, and is about to move them back.
    fn is_rewinding(&self, number: i32) -> bool {
        let (image, mut is_rewinding) = (self.node.image(), false);
        self.drivers.sessions.look_at(number, |shard| {
            is_rewinding = shard.epochs().any(|(id, known)| {
                mapping::partition(&image, id)
                    .is_some_and(|it| it.leader.is_some() && it.leader_epoch.0 > known)
                    && mapping::renew(&self.replicas, id, known).is_none()
            });
        });
        is_rewinding
    }

    async fn ask_shard(&self, number: i32, request: Request) -> Result<Done> {
        if let Request::Claim(_, claim) = request.plain() {
            // The shard would take the session away at once.
            let image = self.node.image();
            let node = image.broker(NodeId(claim.holder.node));
            let is_alive = node.is_some_and(|it| it.epoch == claim.holder.epoch && !it.fenced);
            Kind::Unavailable.unless(is_alive, "the cluster has not admitted the client's node")?;
        }
        let needs_offsets = matches!(
            request.plain(),
            Request::Claim(..) | Request::Join(..) | Request::Starts(_) | Request::Retained { .. }
        );
        let reply = match request {
            _ if needs_offsets && self.is_rewinding(number) => Reply::Later,
            Request::Retained { .. } => self.after_barrier(number, request).await,
            _ => self.drivers.sessions.ask(number, request).await,
        };
        match reply {
            Reply::Later => {
                // A new shard waits for its first look at the partitions.
                self.scan_wanted.send_replace(());
                Err(unavailable("the coordinator of the session is not ready"))
            }
            reply => {
                let is_known = self.node.image().knows(broker::Level::CONTRACT);
                let reply = if is_known { reply.sourced() } else { reply };
                Ok(Done { reply: Some(Box::new(reply)), ..Done::default() })
            }
        }
    }

    async fn after_barrier(&self, number: i32, mut request: Request) -> Reply {
        let (began, mut moved) = (self.now(), self.scan_moved.subscribe());
        loop {
            match self.drivers.sessions.ask(number, request.clone()).await {
                Reply::Behind => self.scan_wanted.send_replace(()),
                reply => return reply,
            }
            timeout(SETTLED_AFTER / 10, moved.changed()).await;
            // This node will never scan a partition that its rules do not map.
            if let Request::Retained { barrier, .. } = &mut request
                && self.now() > began + SETTLED_AFTER
            {
                barrier.retain(|it| mapping::find(&self.node, it.0).is_some());
            }
        }
    }

    async fn read(&self, id: PartitionId, from: Offset, wait: Duration) -> Result<Done> {
        let (until, mut is_doubted) = (self.now().saturating_add(wait), false);
        loop {
            let partition = self.led_by_id(id)?;
            if from < partition.log_start() {
                return Ok(Done { is_early: true, ..partition.log_start().into() });
            }
            let seen = [(partition.clone(), partition.high_watermark())];
            let window =
                match self.replicas.read_entries(&partition, from, Isolation::Committed).await {
                    Ok(window) => window,
                    Err(ReadRefusal::OutOfRange { end, .. })
                        if is_doubted && !self.node.may_be_deposed() =>
                    {
                        return Ok(end.into());
                    }
                    // The offset may come from a newer leader, of which this node has not heard yet.
                    Err(ReadRefusal::OutOfRange { .. }) => {
                        sleep(SETTLED_AFTER).await;
                        is_doubted = true;
                        continue;
                    }
                    Err(refusal) => return Err(refusal.into()),
                };
            let left = until.saturating_sub(self.now());
            if !window.offsets.is_empty() || left.is_zero() {
                let messages =
                    window.entries.into_iter().map(|it| Stored::new(id.number, 1, it)).collect();
                return Ok(Done { messages, ..window.offsets.end.into() });
            }
            timeout(left, wait_for_more(&seen)).await;
        }
    }

    async fn lease_named(
        &self,
        (queue, id): (Arc<str>, PartitionId),
        (token, count): (i64, usize),
        prefix: Arc<str>,
        filter: Arc<str>,
    ) -> Result<Done> {
        let rule = Rule { prefix, topic: self.led_by_id(id)?.id().topic.clone() };
        let (selection, partitions, until) =
            (Selection { rule, filter }, [id.number], self.now() + SHARED_WAIT);
        let subscription = self.drivers.leases.subscription(&queue, topic_id(id), &partitions);
        let subscription = subscription.map_err(|error| Kind::Busy.because(error))?;
        loop {
            let lease = Lease::new(token, self.now() + SHARED_LEASE, false);
            let leased = subscription.lease((&partitions, true), &lease, count, &selection).await?;
            let left = until.saturating_sub(self.now());
            match leased {
                Some(leased) if !leased.is_empty() => return Ok(delivered(leased)),
                _ if left.is_zero() => return Ok(Done::default()),
                Some(_) => drop(timeout(left, subscription.wait(&partitions)).await),
                None => sleep(OPENING).await,
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    async fn settle_all(
        &self,
        (queue, id): (Arc<str>, PartitionId),
        fates: Vec<(i64, i64, Fate)>,
    ) -> Result<Done> {
        let id = records::delivery::QueueId { topic: id.topic, partition: id.number };
        let settle = |(offset, token, fate): (i64, i64, Fate)| {
            self.drivers.leases.dispose(
                (&queue, id),
                (Offset(offset), token),
                super::reading::disposal(fate),
            )
        };
        // A lease that has ended is no failure: its message is with another member.
        let outcomes = join_all(fates.into_iter().map(settle)).await.into_iter();
        let mut errors = outcomes.filter_map(|it| it.err()).map(crate::error::Error::from);
        errors.find(|it| !it.is(Kind::NotHeld)).map_or_else(|| Ok(Done::default()), Err)
    }
}
