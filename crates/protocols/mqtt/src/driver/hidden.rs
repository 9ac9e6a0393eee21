//! Messages of a shared subscription that no member of this node may read, or only one that has
//! stopped taking any.
//!
//! Such a message has one of three outcomes:
//! - a member at another node takes messages and may read it: it goes back to the queue;
//! - no member may read it: it is dropped and counted;
//! - otherwise it is kept for a member that is offline or hangs.
//!
//! For a member that is offline, the denials count that would apply to its last connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep};
use futures_util::future::join_all;
use gateway::Rpc;
use gateway::limits::{NODE_TIMEOUT, RETRY_BACKOFF};
use gateway::{Disposition, Result};

use super::client::ShardClient;
use super::lease::{LeaseKey, OpenLeases, REQUEUE};
use super::rpc::ReadinessRequest;
use crate::limits::{SHARED_SUSPEND_TIME, SHARED_WAIT};
use crate::machine::{LastConnection, MemberLogin, Reply, Request};
use crate::metrics::Dropped;

/// If a node does not respond which messages its members take, each message is suspended this long
/// per hidden message of its lease. That avoids a busy loop.
const PAUSE_PER_MESSAGE: Duration = Duration::from_millis(40);
/// This node pauses its leasing this long per message that it returns for another node. Otherwise
/// it would lease them again itself.
const YIELD_PER_MESSAGE: Duration = Duration::from_millis(1);
/// How often a node with suspended messages asks whether an offline member has left for good.
const MEMBERS_PERIOD: Duration = Duration::from_secs(3);

/// The state of the members that may read a message. A later variant outranks an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReaderState {
    Nobody,
    Offline,
    Ready,
}

/// The messages of one queue that this node holds back for offline members. They are suspended at
/// the queue's leader, so they cause no work until the suspension ends.
pub(crate) struct SuspendedMessages {
    /// The name of the shared subscription.
    share: Arc<str>,
    generation: u64,
    leases: Arc<OpenLeases>,
    /// The end of each suspension, with the message's lease. The oldest comes first.
    messages: VecDeque<(Deadline, LeaseKey)>,
    /// The shared subscription's `change_count` at the last release.
    change_count: u64,
    next_release: Deadline,
    /// The members that were offline when messages were suspended.
    offline_members: BTreeSet<u64>,
    /// When the shard is next asked whether those members still exist.
    next_members_check: Deadline,
}

impl SuspendedMessages {
    pub(crate) fn new(
        share: Arc<str>,
        generation: u64,
        leases: Arc<OpenLeases>,
    ) -> SuspendedMessages {
        let now = Deadline::after(Duration::ZERO);
        SuspendedMessages {
            share,
            generation,
            leases,
            messages: VecDeque::new(),
            change_count: 0,
            next_release: now,
            offline_members: BTreeSet::new(),
            next_members_check: now,
        }
    }

    /// Returns the messages that this node has suspended to the shared subscription's queue, if
    /// they may have a consumer now. A new `change_count` means a new member or ACL.
    ///
    /// It does so at most once per `SHARED_WAIT`, so that a stream of new members causes no busy
    /// loop.
    pub(crate) fn release_if_changed(&mut self, change_count: u64) {
        if change_count != self.change_count && self.next_release.has_passed() {
            self.change_count = change_count;
            self.next_release = Deadline::after(SHARED_WAIT);
            self.release();
        }
    }

    /// Returns the suspended messages to the queue if an offline member, for which they wait, has
    /// left the shared subscription. It asks the shard for the members at most once per
    /// `MEMBERS_PERIOD`.
    pub(crate) async fn release_if_member_left(&mut self, shard_client: &ShardClient) {
        if self.messages.is_empty()
            || self.offline_members.is_empty()
            || !self.next_members_check.has_passed()
        {
            return;
        }

        self.next_members_check = Deadline::after(MEMBERS_PERIOD);
        let share = &self.share;
        if let Ok(Reply::Members(members)) =
            Box::pin(shard_client.call(share, Request::Members(share.clone()))).await
            && !self
                .offline_members
                .is_subset(&members.iter().map(|(member, _)| *member).collect())
        {
            self.release();
        }
    }

    /// Whether any message is still suspended.
    pub(crate) fn has_messages(&self) -> bool {
        (self.messages.back()).is_some_and(|(end, _)| !end.has_passed())
    }

    /// Returns all suspended messages to the queue, which offers them again.
    pub(crate) fn release(&mut self) {
        self.offline_members.clear();
        for (_, key) in std::mem::take(&mut self.messages) {
            self.leases.close(key, REQUEUE);
        }
    }

    /// Settles the leased messages of a shared subscription that no member on this node can
    /// receive. `undeliverable` has their offsets and MQTT topics.
    ///
    /// A message is suspended briefly if a member on another node can receive it, suspended for
    /// longer if only an offline member may read it, and dropped if no member may. Returns how many
    /// of them no member on any node can receive now.
    pub(crate) async fn settle(
        &mut self,
        shard_client: &ShardClient,
        topic: &Arc<str>,
        lease_token: i64,
        undeliverable: Vec<(i64, String)>,
    ) -> usize {
        // The pause applies if a node does not respond. It grows with the number of messages, which
        // avoids a busy loop.
        let pause = PAUSE_PER_MESSAGE * u32::try_from(undeliverable.len().min(256)).unwrap_or(1);
        let names = BTreeSet::from_iter(undeliverable.iter().map(|(_, name)| &**name));
        let readers = self.reader_states(shard_client, topic, names).await;
        // Forget the messages whose suspension has ended.
        while self
            .messages
            .pop_front_if(|(end, _)| end.has_passed())
            .is_some()
        {}

        let mut undelivered_count = 0;
        let mut for_other_nodes = 0;
        for (offset, name) in &undeliverable {
            let key = LeaseKey {
                offset: *offset,
                token: lease_token,
            };
            let disposition = match readers.as_ref().and_then(|readers| readers.get(&**name)) {
                None => Disposition::Suspend(pause.max(RETRY_BACKOFF)),
                Some(ReaderState::Ready) => {
                    for_other_nodes += 1;
                    Disposition::Suspend(RETRY_BACKOFF)
                }
                Some(ReaderState::Offline) => {
                    // A suspension gives the lease the next token.
                    let suspended = LeaseKey {
                        token: lease_token.saturating_add(1),
                        ..key
                    };
                    self.messages
                        .push_back((Deadline::after(SHARED_SUSPEND_TIME), suspended));
                    undelivered_count += 1;
                    Disposition::Suspend(SHARED_SUSPEND_TIME)
                }
                Some(ReaderState::Nobody) => {
                    Dropped::Hidden.count();
                    undelivered_count += 1;
                    Disposition::Accept
                }
            };
            self.leases.close(key, disposition);
        }

        // Pause, or this node would lease the returned messages again before the other node can.
        if for_other_nodes > 0 {
            sleep(RETRY_BACKOFF.min(YIELD_PER_MESSAGE * for_other_nodes)).await;
        }
        undelivered_count
    }

    /// Finds for each MQTT topic whether a member of the shared subscription that may read it is
    /// ready, is offline, or does not exist. Returns `None` if a node does not respond.
    async fn reader_states<'a>(
        &mut self,
        shard_client: &ShardClient,
        topic: &Arc<str>,
        names: BTreeSet<&'a str>,
    ) -> Option<BTreeMap<&'a str, ReaderState>> {
        let share = &self.share;
        let readiness_request = ReadinessRequest {
            generation: self.generation,
            topic: topic.clone(),
            names: names.iter().map(|name| (*name).into()).collect(),
        };

        let mut readers: BTreeMap<_, _> = names
            .iter()
            .map(|name| (*name, ReaderState::Nobody))
            .collect();
        let mut connected = BTreeSet::new();
        for response in call_live_nodes(shard_client, readiness_request).await {
            let Reply::MemberReadiness(members, readiness) = response.ok()? else {
                return None;
            };
            connected.extend(members);
            for (reader_state, is_ready_on_node) in readers.values_mut().zip(readiness) {
                let state_on_node = is_ready_on_node.map(|is_ready| {
                    if is_ready {
                        ReaderState::Ready
                    } else {
                        ReaderState::Offline
                    }
                });
                *reader_state =
                    state_on_node.map_or(*reader_state, |state| state.max(*reader_state));
            }
        }

        // The shard comes last, so a member that joins meanwhile counts as offline.
        let request = Request::Members(share.clone());
        let Reply::Members(all_members) = shard_client.call(share, request).await.ok()? else {
            return None;
        };
        let (offline_members, offline_logins): (Vec<_>, Vec<_>) = all_members
            .into_iter()
            .filter(|(member, _)| !connected.contains(member))
            .unzip();
        self.offline_members.extend(offline_members);

        for (name, reader_state) in readers
            .iter_mut()
            .filter(|(_, reader_state)| **reader_state == ReaderState::Nobody)
        {
            let is_denied = |MemberLogin {
                                 principal,
                                 connection,
                             }: &MemberLogin| match connection {
                Some(LastConnection { address, client }) => shard_client
                    .guard
                    .denies_mqtt_topic((principal, *address, client), name),
                None => shard_client.guard.hides_mqtt_topic(principal, name),
            };
            if !offline_logins
                .iter()
                .all(|login| login.as_ref().is_some_and(is_denied))
            {
                *reader_state = ReaderState::Offline;
            }
        }
        Some(readers)
    }
}

/// Sends `request` to all live nodes.
pub(crate) async fn call_live_nodes<R: Rpc>(
    shard_client: &ShardClient,
    request: R,
) -> Vec<Result<R::Reply>> {
    let image = shard_client.node().image();
    let call = |node| shard_client.router.call_node(node, &request, NODE_TIMEOUT);
    let live = image.brokers().filter(|broker| !broker.fenced);
    join_all(Vec::from_iter(live.map(|broker| call(broker.id)))).await
}
