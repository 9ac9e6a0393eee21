//! Messages of a shared subscription that no member of this node may read, or only one that has stopped taking any.
//!
//! Such a message has one of three outcomes:
//! - a member at another node takes messages and may read it: it goes back to the queue;
//! - no member may read it: it is dropped and counted;
//! - otherwise it is kept for a member that is away or hangs.
//!
//! The address and the client id of a member that is away are unknown. So only a denial that holds for all of them hides a
//! message from it.

use super::rpc::Takers;
use gateway::rpc::Rpc;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::Level;
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::{NODE_WAIT, RETRY_PAUSE};
use gateway::{Disposition, Result};

use super::client::ShardClient;
use super::lease::{Ledger, RETURN};
use crate::limits::{SHARED_KEPT_TIME, SHARED_WAIT};
use crate::machine::{Reply, Request};
use crate::metrics::Dropped;

/// A message waits this long for each message of its lease if a node does not tell who takes it, so that it keeps no core busy.
const PAUSE_EACH: Duration = Duration::from_millis(40);
/// This node leases nothing for so long for each message that it gives back to another. Otherwise it would get them again.
const YIELD_EACH: Duration = Duration::from_millis(1);
/// How often a node that keeps messages asks whether a member has left for good.
const MEMBERS_PERIOD: Duration = Duration::from_secs(3);

/// The state of the members that may read a message. A later variant outranks an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    Nobody,
    Away,
    Taking,
}

/// The messages that this node keeps in one queue. They are suspended at its leader, so they take no work until their time is over.
pub(crate) struct Kept {
    /// The name and the generation of the share.
    share: (Arc<str>, u64),
    ledger: Arc<Ledger>,
    /// The end of each suspension, with the offset and the token. The oldest comes first.
    messages: VecDeque<(Deadline, (i64, i64))>,
    /// The last count of the share's news that has released them.
    news: u64,
    next_release: Deadline,
    /// The members that were away when messages were kept, and when that is checked again.
    away: (BTreeSet<u64>, Deadline),
}

impl Kept {
    pub(crate) fn new(share: (Arc<str>, u64), ledger: Arc<Ledger>) -> Kept {
        let next_release = Deadline::after(Duration::ZERO);
        let away = (BTreeSet::new(), next_release);
        Kept { share, ledger, messages: VecDeque::new(), news: 0, next_release, away }
    }

    /// Offers the messages again if a member or a rule has come since. Members that come all the time keep no core busy.
    pub(crate) fn follow(&mut self, news: u64) {
        if news != self.news && self.next_release.has_passed() {
            self.news = news;
            self.next_release = Deadline::after(SHARED_WAIT);
            self.release();
        }
    }

    /// Offers the messages again if the session of a member that was away has ended.
    pub(crate) async fn follow_members(&mut self, remote: &ShardClient) {
        if self.messages.is_empty() || self.away.0.is_empty() || !self.away.1.has_passed() {
            return;
        }

        self.away.1 = Deadline::after(MEMBERS_PERIOD);
        let share = &self.share.0;
        if let Ok(Reply::Members(all)) =
            Box::pin(remote.ask(share, Request::Members(share.clone()))).await
            && !self.away.0.is_subset(&all.iter().map(|it| it.0).collect())
        {
            self.release();
        }
    }

    pub(crate) fn release(&mut self) {
        self.away.0.clear();
        for (_, key) in std::mem::take(&mut self.messages) {
            self.ledger.close(key, RETURN);
        }
    }

    /// Decides about messages of one lease, given their offsets and names. Returns how many of them no member takes now.
    pub(crate) async fn settle(
        &mut self,
        remote: &ShardClient,
        topic: &Arc<str>,
        token: i64,
        hidden: Vec<(i64, String)>,
    ) -> usize {
        let pause = PAUSE_EACH * u32::try_from(hidden.len().min(256)).unwrap_or(1);
        let names = BTreeSet::from_iter(hidden.iter().map(|it| &*it.1));
        let readers = self.readers(remote, topic, names).await;
        while self.messages.pop_front_if(|it| it.0.has_passed()).is_some() {}

        let mut untaken = 0;
        let mut foreign = 0;
        for (offset, name) in &hidden {
            let disposition = match readers.as_ref().and_then(|it| it.get(&**name)) {
                Some(Reader::Taking) => {
                    self.ledger.close((*offset, token), Disposition::Suspend(RETRY_PAUSE));
                    foreign += 1;
                    continue;
                }
                None => {
                    self.ledger
                        .close((*offset, token), Disposition::Suspend(pause.max(RETRY_PAUSE)));
                    continue;
                }
                Some(Reader::Away) => {
                    // A suspension gives the lease the next token.
                    let key = (*offset, token.saturating_add(1));
                    self.messages.push_back((Deadline::after(SHARED_KEPT_TIME), key));
                    Disposition::Suspend(SHARED_KEPT_TIME)
                }
                Some(Reader::Nobody) => {
                    Dropped::Hidden.count();
                    Disposition::Accept
                }
            };
            self.ledger.close((*offset, token), disposition);
            untaken += 1;
        }

        if foreign > 0 {
            sleep(RETRY_PAUSE.min(YIELD_EACH * foreign)).await;
        }
        untaken
    }

    /// Finds the reader of each name. Returns `None` if a node does not answer.
    async fn readers<'a>(
        &mut self,
        remote: &ShardClient,
        topic: &Arc<str>,
        names: BTreeSet<&'a str>,
    ) -> Option<BTreeMap<&'a str, Reader>> {
        let (share, generation) = &self.share;
        let question = Takers {
            generation: *generation,
            topic: topic.clone(),
            names: names.iter().map(|it| (*it).into()).collect(),
        };

        let mut readers: BTreeMap<_, _> = names.iter().map(|it| (*it, Reader::Nobody)).collect();
        let mut connected = BTreeSet::new();
        for answer in ask_nodes(remote, question).await? {
            let Reply::Takers(members, flags) = answer?.ok()? else { return None };
            connected.extend(members);
            for (reader, flag) in readers.values_mut().zip(flags) {
                let here = flag.map(|takes| if takes { Reader::Taking } else { Reader::Away });
                *reader = here.map_or(*reader, |it| it.max(*reader));
            }
        }

        // The shard comes last, so a member that joins meanwhile counts as away.
        let request = Request::Members(share.clone());
        let Reply::Members(all) = remote.ask(share, request).await.ok()? else { return None };
        let (away, users): (Vec<_>, BTreeSet<_>) =
            all.into_iter().filter(|it| !connected.contains(&it.0)).unzip();
        self.away.0.extend(away);

        for (name, reader) in readers.iter_mut().filter(|it| *it.1 == Reader::Nobody) {
            let hides = |user: &str| remote.guard.hides_name(user, name);
            if !users.iter().all(|it| it.as_deref().is_some_and(hides)) {
                *reader = Reader::Away;
            }
        }
        Some(readers)
    }
}

/// The answers of all live nodes. `None` while some may not know the task.
pub(crate) async fn ask_nodes<R: Rpc>(
    remote: &ShardClient,
    task: R,
) -> Option<Vec<Option<Result<R::Reply>>>> {
    let image = Some(remote.node().image()).filter(|it| it.knows(Level::CONTRACT))?;
    let ask = |node| timeout(NODE_WAIT, remote.router.at_node(node, &task));
    let live = image.brokers().filter(|it| !it.fenced);
    Some(join_all(Vec::from_iter(live.map(|it| ask(it.id)))).await)
}
