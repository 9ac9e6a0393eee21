//! Messages of a shared subscription that no member of this node may read, or only one that has stopped taking any.
//!
//! Such a message has one of three outcomes:
//! - a member at another node takes messages and may read it: it goes back to the queue;
//! - no member may read it: it is dropped and counted;
//! - otherwise it is kept for a member that is away or hangs.
//!
//! For a member that is away, the denials count that would apply to its last connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep};
use futures_util::future::join_all;
use gateway::Rpc;
use gateway::limits::{NODE_WAIT, RETRY_PAUSE};
use gateway::{Disposition, Result};

use super::client::ShardClient;
use super::lease::{LeaseKey, OpenLeases, RETURN};
use super::rpc::AskReadiness;
use crate::limits::{SHARED_KEPT_TIME, SHARED_WAIT};
use crate::machine::{LastConnection, MemberLogin, Reply, Request};
use crate::metrics::Dropped;

/// If a node does not answer which messages its members take, each message is suspended this long per hidden message of its lease. That
/// avoids a busy loop.
const PAUSE_EACH: Duration = Duration::from_millis(40);
/// This node pauses its leasing this long per message that it returns for another node. Otherwise it would lease them again itself.
const YIELD_EACH: Duration = Duration::from_millis(1);
/// How often a node with suspended messages asks whether an offline member has left for good.
const MEMBERS_PERIOD: Duration = Duration::from_secs(3);

/// The state of the members that may read a message. A later variant outranks an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReaderState {
    Nobody,
    Away,
    Taking,
}

/// The messages of one queue that this node holds back for offline members. They are suspended at the queue's leader, so they cause no
/// work until the suspension ends.
pub(crate) struct SuspendedMessages {
    /// The name of the share.
    share: Arc<str>,
    generation: u64,
    leases: Arc<OpenLeases>,
    /// The end of each suspension, with the message's lease. The oldest comes first.
    messages: VecDeque<(Deadline, LeaseKey)>,
    /// The value of the shared subscription's `news` counter at the last release.
    news: u64,
    next_release: Deadline,
    /// The members that were offline when messages were suspended.
    away: BTreeSet<u64>,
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
            news: 0,
            next_release: now,
            away: BTreeSet::new(),
            next_members_check: now,
        }
    }

    /// Releases the suspended messages if `news` has changed, which means a new member or ACL. It does so at most once per
    /// `SHARED_WAIT`, so that a stream of new members causes no busy loop.
    pub(crate) fn follow(&mut self, news: u64) {
        if news != self.news && self.next_release.has_passed() {
            self.news = news;
            self.next_release = Deadline::after(SHARED_WAIT);
            self.release();
        }
    }

    /// Offers the messages again if the session of a member that was away has ended.
    pub(crate) async fn follow_members(&mut self, remote: &ShardClient) {
        if self.messages.is_empty() || self.away.is_empty() || !self.next_members_check.has_passed()
        {
            return;
        }

        self.next_members_check = Deadline::after(MEMBERS_PERIOD);
        let share = &self.share;
        if let Ok(Reply::Members(all)) =
            Box::pin(remote.ask(share, Request::Members(share.clone()))).await
            && !self.away.is_subset(&all.iter().map(|(member, _)| *member).collect())
        {
            self.release();
        }
    }

    /// Returns all suspended messages to the queue, which offers them again.
    pub(crate) fn release(&mut self) {
        self.away.clear();
        for (_, key) in std::mem::take(&mut self.messages) {
            self.leases.close(key, RETURN);
        }
    }

    /// Returns, suspends or drops each message of one lease that no local member takes. `hidden` has their offsets and topic names.
    ///
    /// Returns how many of them no member on any node takes now.
    pub(crate) async fn settle(
        &mut self,
        remote: &ShardClient,
        topic: &Arc<str>,
        token: i64,
        hidden: Vec<(i64, String)>,
    ) -> usize {
        let pause = PAUSE_EACH * u32::try_from(hidden.len().min(256)).unwrap_or(1);
        let names = BTreeSet::from_iter(hidden.iter().map(|(_, name)| &**name));
        let readers = self.readers(remote, topic, names).await;
        while self.messages.pop_front_if(|(end, _)| end.has_passed()).is_some() {}

        let mut untaken = 0;
        let mut for_other_nodes = 0;
        for (offset, name) in &hidden {
            let key = LeaseKey { offset: *offset, token };
            let disposition = match readers.as_ref().and_then(|it| it.get(&**name)) {
                None => Disposition::Suspend(pause.max(RETRY_PAUSE)),
                Some(ReaderState::Taking) => {
                    for_other_nodes += 1;
                    Disposition::Suspend(RETRY_PAUSE)
                }
                Some(ReaderState::Away) => {
                    // A suspension gives the lease the next token.
                    let suspended = LeaseKey { token: token.saturating_add(1), ..key };
                    self.messages.push_back((Deadline::after(SHARED_KEPT_TIME), suspended));
                    untaken += 1;
                    Disposition::Suspend(SHARED_KEPT_TIME)
                }
                Some(ReaderState::Nobody) => {
                    Dropped::Hidden.count();
                    untaken += 1;
                    Disposition::Accept
                }
            };
            self.leases.close(key, disposition);
        }

        if for_other_nodes > 0 {
            sleep(RETRY_PAUSE.min(YIELD_EACH * for_other_nodes)).await;
        }
        untaken
    }

    /// Finds for each MQTT topic name the best state among the members that may read it. Returns `None` if a node does not answer.
    async fn readers<'a>(
        &mut self,
        remote: &ShardClient,
        topic: &Arc<str>,
        names: BTreeSet<&'a str>,
    ) -> Option<BTreeMap<&'a str, ReaderState>> {
        let share = &self.share;
        let question = AskReadiness {
            generation: self.generation,
            topic: topic.clone(),
            names: names.iter().map(|it| (*it).into()).collect(),
        };

        let mut readers: BTreeMap<_, _> =
            names.iter().map(|it| (*it, ReaderState::Nobody)).collect();
        let mut connected = BTreeSet::new();
        for answer in ask_nodes(remote, question).await {
            let Reply::Takers(members, flags) = answer.ok()? else { return None };
            connected.extend(members);
            for (reader, flag) in readers.values_mut().zip(flags) {
                let here =
                    flag.map(|takes| if takes { ReaderState::Taking } else { ReaderState::Away });
                *reader = here.map_or(*reader, |it| it.max(*reader));
            }
        }

        // The shard comes last, so a member that joins meanwhile counts as away.
        let request = Request::Members(share.clone());
        let Reply::Members(all) = remote.ask(share, request).await.ok()? else { return None };
        let (away, users): (Vec<_>, Vec<_>) =
            all.into_iter().filter(|(member, _)| !connected.contains(member)).unzip();
        self.away.extend(away);

        for (name, reader) in
            readers.iter_mut().filter(|(_, reader)| **reader == ReaderState::Nobody)
        {
            let hides = |MemberLogin { principal, connection }: &MemberLogin| match connection {
                Some(LastConnection { address, client }) => {
                    remote.guard.denies_name((principal, *address, client), name)
                }
                None => remote.guard.hides_name(principal, name),
            };
            if !users.iter().all(|login| login.as_ref().is_some_and(hides)) {
                *reader = ReaderState::Away;
            }
        }
        Some(readers)
    }
}

/// Sends `task` to all live nodes.
pub(crate) async fn ask_nodes<R: Rpc>(remote: &ShardClient, task: R) -> Vec<Result<R::Reply>> {
    let image = remote.node().image();
    let ask = |node| remote.router.at_node(node, &task, NODE_WAIT);
    let live = image.brokers().filter(|it| !it.fenced);
    join_all(Vec::from_iter(live.map(|it| ask(it.id)))).await
}
