//! Messages of a shared subscription that no member of this node may read, or only one that has stopped taking any.
//!
//! Such a message has one of three fates:
//! - a member at another node takes messages and may read it: it goes back to the queue;
//! - a denial hides it from the users of all members, whatever their addresses and client ids: it is dropped;
//! - otherwise it is kept for a member that is away. A queue stops at a fixed number of open messages, so the nodes keep fewer,
//!   and drop the others.
//!
//! Every drop is counted.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use broker::Level;
use broker::sessions::{Reply, Request};
use env::clock::{Deadline, timeout};
use futures_util::future::join_all;
use monitor::mqtt::Dropped;

use super::lease::{Ledger, RETURN};
use super::remote::{RETRY_PAUSE, Remote};
use crate::error::Result;
use crate::limits::{NODE_WAIT, SHARED_KEPT_MAX, SHARED_KEPT_TIME, SHARED_WAIT};
use crate::task::{Done, Fate, Named, Task};

/// A message for another node waits this long for each message of its lease, so that many of them keep no core busy.
const PAUSE_EACH: Duration = Duration::from_millis(40);

/// The messages that this node keeps in one queue. They are suspended at its leader, so they take no work until their time is over.
pub(super) struct Kept {
    /// The name and the generation of the share.
    share: (Arc<str>, u64),
    ledger: Arc<Ledger>,
    /// The end of each suspension, with the offset and the token. The oldest comes first.
    messages: VecDeque<(Deadline, (i64, i64))>,
    /// The last count of the share's news that has released them.
    news: u64,
    next_release: Deadline,
}

impl Kept {
    pub(super) fn new(share: (Arc<str>, u64), ledger: Arc<Ledger>) -> Kept {
        let next_release = Deadline::after(Duration::ZERO);
        Kept { share, ledger, messages: VecDeque::new(), news: 0, next_release }
    }

    /// Offers the messages again if a member or a rule has come since. Members that come all the time keep no core busy.
    pub(super) fn follow(&mut self, news: u64) {
        if news != self.news && self.next_release.has_passed() {
            (self.news, self.next_release) = (news, Deadline::after(SHARED_WAIT));
            self.release();
        }
    }

    pub(super) fn release(&mut self) {
        for (_, key) in std::mem::take(&mut self.messages) {
            self.ledger.close(key, RETURN);
        }
    }

    /// Decides about messages of one lease, given their offsets and names. Returns how many of them no member takes now.
    pub(super) async fn settle(
        &mut self,
        remote: &Remote,
        (topic, token): (&Arc<str>, i64),
        hidden: Vec<(i64, String)>,
    ) -> usize {
        let pause = PAUSE_EACH * u32::try_from(hidden.len().min(256)).unwrap_or(1);
        let names = BTreeSet::from_iter(hidden.iter().map(|it| &*it.1));
        let readers = self.readers(remote, topic, names).await;
        let nodes = remote.node().image().brokers().filter(|it| !it.fenced).count();
        while self.messages.pop_front_if(|it| it.0.has_passed()).is_some() {}
        let mut untaken = 0;
        for (offset, name) in &hidden {
            let Some((users, _)) = readers.as_ref().filter(|it| !it.1.contains(&**name)) else {
                self.ledger.close((*offset, token), Fate::Suspend(pause.max(RETRY_PAUSE)));
                continue;
            };
            let is_for_nobody = users
                .as_ref()
                .is_some_and(|all| all.iter().all(|it| remote.guard.hides_name(it, name)));
            let fate = if is_for_nobody || self.messages.len() >= SHARED_KEPT_MAX / nodes.max(1) {
                Dropped::Hidden.count();
                Fate::Accept
            } else {
                // A suspension gives the lease the next token.
                let key = (*offset, token.saturating_add(1));
                self.messages.push_back((Deadline::after(SHARED_KEPT_TIME), key));
                Fate::Suspend(SHARED_KEPT_TIME)
            };
            self.ledger.close((*offset, token), fate);
            untaken += 1;
        }
        untaken
    }

    /// The users of all members if they are known, and the names that members of other nodes take. `None` if a node does not tell.
    async fn readers<'a>(
        &self,
        remote: &Remote,
        topic: &Arc<str>,
        names: BTreeSet<&'a str>,
    ) -> Option<(Option<Vec<Box<str>>>, BTreeSet<&'a str>)> {
        let (share, generation) = &self.share;
        let question = Named::Takers {
            generation: *generation,
            topic: topic.clone(),
            names: names.iter().map(|it| (*it).into()).collect(),
        };
        let mut taken = BTreeSet::new();
        for answer in ask_others(remote, question).await? {
            let Reply::Taken(flags) = *answer?.ok()?.reply? else { return None };
            taken.extend(names.iter().zip(flags).filter(|it| it.1).map(|it| *it.0));
        }
        let users = match remote.ask(share, Request::Users(share.clone())).await.ok()? {
            Reply::Users(all) => Some(all),
            _ => None,
        };
        Some((users, taken))
    }
}

/// The answers of all other live nodes. `None` while some may not know the task.
pub(super) async fn ask_others(remote: &Remote, task: Named) -> Option<Vec<Option<Result<Done>>>> {
    let image = Some(remote.node().image()).filter(|it| it.knows(Level::CONTRACT))?;
    let others = image.brokers().filter(|it| !it.fenced && it.id != remote.node().id);
    let ask = |node| {
        timeout(NODE_WAIT, remote.router.link.at_node(node, Task::Named(Box::new(task.clone()))))
    };
    Some(join_all(Vec::from_iter(others.map(|it| ask(it.id)))).await)
}
