//! The client of the ledgers, with a node's rights: which partition has a user, and what its leader does with a request.

use super::shards::Ledgers;
use gateway::link::{self};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::coordinator::partition_for;
use broker::internal::NOTIFY_TOPIC;
use channels::Channels;
use env::clock::{Deadline, sleep, timeout};
use gateway::Remote;
use gateway::limits::{CALL_TIME_MAX, NODE_WAIT};
use gateway::{Kind, Result, incomplete, unavailable};
use ledger::{Ask, Counts, Refusal, Reply, Request, Scan};
use parking_lot::Mutex;
use templates::{App, Catalog, Template};
use tokio::sync::{Notify, RwLock};
use tokio::task::AbortHandle;

use crate::failure::{Failure, Outcome, missing};
use crate::input::check_id;

/// How long a request for changes waits for one.
const CHANGES_WAIT: Duration = Duration::from_secs(5);
/// The pause between two looks for changes, so that a busy ledger reports many at once.
pub(crate) const NEWS_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct LedgerClient {
    pub remote: Arc<Remote>,
    /// The ledgers that this node leads.
    pub ledgers: Ledgers,
    pub channels: Channels,
    /// The inbox streams of this node, by partition.
    pub(crate) feeds: Mutex<HashMap<i32, Feed>>,
    /// Each attempt holds this for reading until it has reported. A node that stops takes it for writing, and sets it.
    pub(crate) is_closed: Arc<RwLock<bool>>,
}

/// A request to the ledger of a partition of `__notify`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AskLedger(i32, Request);

#[derive(Serialize, Deserialize)]
pub(crate) struct LedgerReply(std::result::Result<Reply, Refusal>);

link::request!(AskLedger, "notify.ledger", IdempotentWrite, Data => gateway::Result<LedgerReply>);

/// This node's inbox streams on one partition, and the task that wakes them.
pub(crate) struct Feed {
    pub by_tag: HashMap<u64, Vec<Arc<Notify>>>,
    pub task: Option<AbortHandle>,
}

/// A user of an application.
#[derive(Clone)]
pub(crate) struct AppUser {
    pub app: Arc<App>,
    pub user: String,
    pub key: String,
}

impl AppUser {
    pub fn new(app: Arc<App>, user: &str) -> Outcome<AppUser> {
        check_id("The user's id", user)?;
        Ok(AppUser { key: ledger::key_of(&app.name, user), user: user.to_owned(), app })
    }
}

/// The user's id in a key.
pub(crate) fn user_in(key: &str) -> &str {
    key.split_once('/').unwrap_or_default().1
}

/// For a reply of another kind than its request has.
pub(crate) fn unexpected() -> Failure {
    incomplete().into()
}

impl LedgerClient {
    pub fn new(remote: Arc<Remote>, channels: Channels) -> LedgerClient {
        let ledgers = Ledgers::new(remote.replicas.node.clone());
        LedgerClient {
            remote,
            ledgers,
            channels,
            feeds: Mutex::default(),
            is_closed: Arc::default(),
        }
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.remote.node().image().catalog().clone()
    }

    pub(crate) fn template(&self, app: &str, name: &str) -> Outcome<Arc<Template>> {
        self.catalog().template(app, name).cloned().ok_or_else(|| missing("template", name))
    }

    pub(crate) fn random(&self) -> u64 {
        self.remote.node().env.random.next_u64()
    }

    /// The partitions of `__notify`. The range is empty before the first template is stored.
    pub(crate) fn partitions(&self) -> std::ops::Range<i32> {
        0..self
            .remote
            .node()
            .image()
            .topic(NOTIFY_TOPIC)
            .map_or(0, |it| it.partitions.len().try_into().unwrap_or(0))
    }

    pub(crate) fn partition_of(&self, key: &str) -> Result<i32> {
        let count = self.remote.topic(NOTIFY_TOPIC)?.partitions.len();
        Ok(partition_for(key, count.try_into().unwrap_or(1)).cast_signed())
    }

    /// Sends a request to the ledger of a partition, and retries across a change of leader.
    pub(crate) async fn at(&self, partition: i32, request: Request) -> Outcome<Reply> {
        Kind::Unavailable.unless(
            !self.remote.node().is_cut_off(),
            "The node cannot reach a majority of the cluster.",
        )?;

        let router = &self.remote.router;
        let task = AskLedger(partition, request);
        let mut patience = router.within(CALL_TIME_MAX);
        patience.retries_until = router.now() + NODE_WAIT;
        let LedgerReply(reply) =
            Box::pin(router.at_leader(&(NOTIFY_TOPIC.into(), partition), &task, patience)).await?;
        Ok(reply?)
    }

    pub(crate) async fn ask(&self, person: &AppUser, ask: Ask) -> Outcome<Reply> {
        self.ask_as(person.app.id, &person.key, self.random(), ask).await
    }

    /// Asks a user's ledger under a given request number. A repetition by the client has the same number.
    pub(crate) async fn ask_as(
        &self,
        app: u32,
        key: &str,
        number: u64,
        ask: Ask,
    ) -> Outcome<Reply> {
        self.at(self.partition_of(key)?, Request::User { app, key: key.to_owned(), number, ask })
            .await
    }

    /// Runs one step of a scan over an application's users in one partition, from the key `from`, which is empty at first. The reply has
    /// the key for the next step, if one is needed.
    pub(crate) async fn step(
        &self,
        partition: i32,
        app: &App,
        from: String,
        scan: Scan,
    ) -> Outcome<Reply> {
        self.at(partition, Request::Scan { app: (app.id, app.name.clone()), from, scan }).await
    }

    /// Runs a scan to its end in all partitions, and sums the counts. A failure in one partition does not stop the others.
    pub(crate) async fn scan(&self, app: &App, scan: &Scan) -> Outcome<Counts> {
        let through = |partition| async move {
            let mut all = Counts::default();
            let mut next = Some(String::new());
            while let Some(from) = next {
                let Reply::Counts(counts, rest) =
                    self.step(partition, app, from, scan.clone()).await?
                else {
                    return Err(unexpected());
                };
                all += counts;
                next = rest;
            }
            Ok(all)
        };

        let mut all = Counts::default();
        for counts in futures_util::future::join_all(self.partitions().map(through)).await {
            all += counts?;
        }
        Ok(all)
    }
}

impl LedgerClient {
    /// Answers a request to a local ledger. A request for changes waits up to `CHANGES_WAIT` for one.
    pub(crate) async fn ask_ledger(
        self: Arc<LedgerClient>,
        AskLedger(partition, request): AskLedger,
    ) -> Result<LedgerReply> {
        let ask = async |request| match self.ledgers.ask(partition, request).await {
            Ok(Err(Refusal::Behind)) => Err(Failure::from(Refusal::Behind).error),
            answer => answer.map_err(unavailable),
        };
        let reply = match request {
            Request::Changes(since) => {
                let mut news = self.ledgers.news();
                let until = Deadline::after(CHANGES_WAIT);
                loop {
                    news.mark_unchanged();
                    match ask(Request::Changes(since)).await? {
                        Ok(Reply::Changes(_, Some(tags)))
                            if tags.is_empty() && !until.has_passed() => {}
                        reply => break reply,
                    }
                    timeout(CHANGES_WAIT, news.changed()).await;
                    sleep(NEWS_PAUSE).await;
                }
            }
            request => ask(request).await?,
        };
        Ok(LedgerReply(reply))
    }
}
