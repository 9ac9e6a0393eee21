//! Answers the requests of other nodes, at the leader of a partition or of a shard of the sessions.

use std::sync::Arc;
use std::time::Duration;

use broker::config::Rule;
use broker::entries::Entry;
use broker::queues::{Lease, Line, Selector};
use broker::{NodeId, TopicRef};
use env::clock::{sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::SETTLED_AFTER;
use gateway::{Disposition, Kind, Response, Result, unavailable};
use records::Offset;

use super::client::ShardClient;
use super::mapping;
use super::rpc::{AskReadiness, AskShard, Evict, LeaseShared, MemberReturned, Settle, SharedQueue};
use super::sharing::Shares;
use crate::limits::{SHARED_LEASE, SHARED_WAIT};
use crate::machine::{Reply, Request};
use crate::record::name_of;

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

/// Serves the requests of `rpc` at this node.
pub(crate) fn serve(client: &Arc<ShardClient>, shares: &Arc<Shares>) {
    let router = &client.router;
    router.serve(client, ShardClient::answer);
    router.link().serve(
        client,
        async |client: Arc<ShardClient>, request, validity: gateway::link::Validity| {
            client
                .router
                .relays()
                .lease(validity.sender, client.clone().lease_shared(request))
                .await
        },
    );
    router.serve(client, ShardClient::settle_all);
    router.serve(client, |it, Evict(tokens, why)| async move {
        it.inboxes.evict(&tokens, why).await;
        Ok(Response::default())
    });
    router.serve(shares, |it, AskReadiness { generation, topic, names }| async move {
        Ok(it.takers(generation, &topic, &names))
    });
    router.serve(shares, |it, MemberReturned(generation)| async move {
        it.note_return(generation);
        Ok(Response::default())
    });
}

impl ShardClient {
    /// Whether a shard has offsets that a log may have lost, and is about to move them back.
    fn is_rewinding(&self, number: i32) -> bool {
        let image = self.node().image();
        let mut is_rewinding = false;
        self.sessions.look_at(number, |shard| {
            is_rewinding = shard.epochs().any(|(id, known)| {
                id.in_image(&image)
                    .is_some_and(|it| it.leader.is_some() && it.leader_epoch.0 > known)
                    && self.renew(id, known).is_none()
            });
        });
        is_rewinding
    }

    /// Answers a request to a shard that this node leads. Fails as unavailable while the shard is not ready, so that the caller retries.
    async fn answer(self: Arc<Self>, AskShard(number, request): AskShard) -> Result<Reply> {
        if let Request::Claim(_, claim) = request.plain() {
            // Refuse the claim of a node that is not alive, because the shard would take the session away again at once.
            let image = self.node().image();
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
            _ => self.sessions.ask(number, request).await,
        };

        match reply {
            Reply::Later => {
                // A new shard waits for its first look at the partitions.
                self.scan_wanted.send_replace(());
                Err(unavailable("the coordinator of the session is not ready"))
            }
            reply => Ok(reply.sourced()),
        }
    }

    /// Repeats a request for retained messages until the shard has scanned up to the request's barrier.
    async fn after_barrier(&self, number: i32, mut request: Request) -> Reply {
        let began = self.router.now();
        let mut moved = self.scan_moved.subscribe();
        loop {
            match self.sessions.ask(number, request.clone()).await {
                Reply::Behind => self.scan_wanted.send_replace(()),
                reply => return reply,
            }
            timeout(SETTLED_AFTER / 10, moved.changed()).await;
            // This node will never scan a partition that its rules do not map.
            if let Request::Retained { barrier, .. } = &mut request
                && self.router.now() > began + SETTLED_AFTER
            {
                barrier.retain(|it| mapping::find(self.node(), it.0).is_some());
            }
        }
    }

    /// Leases up to `count` matching records from the queue of a shared subscription. It waits up to `SHARED_WAIT` for the first.
    async fn lease_shared(self: Arc<Self>, request: LeaseShared) -> Result<Response> {
        let LeaseShared {
            queue: SharedQueue { name: queue, partition: id },
            token,
            count,
            prefix,
            filter,
        } = request;
        let partition = self.replicas.topic(TopicRef::Id(id.topic_id()))?.partition(id.number)?;
        let rule = Rule { prefix, topic: partition.id().topic.clone() };
        let selection = Selection { rule, filter };
        let partitions = [id.number];
        let until = self.router.now() + SHARED_WAIT;
        let subscription = self.drivers.leases.subscription(&queue, id.topic_id(), &partitions);
        let subscription = subscription.map_err(|error| Kind::Busy.because(error))?;

        loop {
            let is_sequential = false;
            let lease = Lease::new(token, self.router.now() + SHARED_LEASE, is_sequential);
            let is_strict = true;
            let leased =
                subscription.lease(&partitions, is_strict, &lease, count, &selection).await?;
            let left = until.saturating_sub(self.router.now());
            match leased {
                Some(leased) if !leased.is_empty() => return Ok(Response::from(leased)),
                _ if left.is_zero() => return Ok(Response::default()),
                Some(_) => drop(timeout(left, subscription.wait(&partitions)).await),
                None => sleep(OPENING).await,
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Applies the dispositions of leases to the queue of a shared subscription, and returns the first error.
    async fn settle_all(self: Arc<Self>, request: Settle) -> Result<Response> {
        let Settle { queue: SharedQueue { name: queue, partition: id }, dispositions } = request;
        let id = records::delivery::QueueId { topic: id.topic, partition: id.number };
        let settle = |(offset, token, disposition): (i64, i64, Disposition)| {
            self.drivers.leases.dispose(&queue, id, Offset(offset), token, disposition.into())
        };
        // A lease that has ended is no failure: its message is with another member.
        let outcomes = join_all(dispositions.into_iter().map(settle)).await.into_iter();
        let mut errors = outcomes.filter_map(|it| it.err()).map(gateway::Error::from);
        errors.find(|it| !it.is(Kind::NotHeld)).map_or_else(|| Ok(Response::default()), Err)
    }
}
