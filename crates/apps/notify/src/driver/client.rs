//! The client of the ledgers, with a node's permissions: which partition has a user, and what its
//! leader does with a request.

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
use gateway::InternalClient;
use gateway::limits::{CALL_TIME_MAX, NODE_TIMEOUT};
use gateway::{Kind, Result, incomplete_response, unavailable};
use ledger::{LedgerError, MessageCounts, Reply, Request, Scan, UserOperation};
use parking_lot::Mutex;
use templates::{App, Template, TemplateCatalog};
use tokio::sync::{Notify, RwLock};
use tokio::task::AbortHandle;

use crate::failure::{NotifyError, NotifyResult, not_found};
use crate::input::check_id;

/// How long a request for changes waits for one.
const CHANGES_WAIT: Duration = Duration::from_secs(5);
/// The pause between two looks for changes, so that a busy ledger reports many at once.
pub(crate) const CHANGE_BATCH_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct LedgerClient {
    pub remote: Arc<InternalClient>,
    /// The ledgers that this node leads.
    pub ledgers: Ledgers,
    pub channels: Channels,
    /// The inbox streams of this node, by partition.
    pub(crate) inbox_watches: Mutex<HashMap<i32, InboxWatch>>,
    /// Each attempt holds this for reading until it has reported. A node that stops takes it for
    /// writing, and sets it.
    pub(crate) is_closed: Arc<RwLock<bool>>,
}

/// A request to the ledger of a partition of `__notify`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LedgerRequest(i32, Request);

#[derive(Serialize, Deserialize)]
pub(crate) struct LedgerReply(std::result::Result<Reply, LedgerError>);

link::request!(LedgerRequest, "notify.ledger", IdempotentWrite, Data => gateway::Result<LedgerReply>);

/// This node's inbox streams on one partition, and the task that wakes them.
pub(crate) struct InboxWatch {
    pub wakeups_by_user: HashMap<u64, Vec<Arc<Notify>>>,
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
    pub fn new(app: Arc<App>, user: &str) -> NotifyResult<AppUser> {
        check_id("The user's id", user)?;
        Ok(AppUser {
            key: ledger::user_key(&app.name, user),
            user: user.to_owned(),
            app,
        })
    }
}

/// The user's id in a key.
pub(crate) fn user_id_of(key: &str) -> &str {
    key.split_once('/').unwrap_or_default().1
}

/// For a reply of another kind than its request has.
pub(crate) fn unexpected_reply() -> NotifyError {
    incomplete_response().into()
}

impl LedgerClient {
    pub fn new(remote: Arc<InternalClient>, channels: Channels) -> LedgerClient {
        let ledgers = Ledgers::new(remote.replicas.node.clone());
        LedgerClient {
            remote,
            ledgers,
            channels,
            inbox_watches: Mutex::default(),
            is_closed: Arc::default(),
        }
    }

    pub(crate) fn catalog(&self) -> Arc<TemplateCatalog> {
        self.remote.node().image().catalog().clone()
    }

    pub(crate) fn template(&self, app: &str, name: &str) -> NotifyResult<Arc<Template>> {
        self.catalog()
            .template(app, name)
            .cloned()
            .ok_or_else(|| not_found("template", name))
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
            .map_or(0, |topic| topic.partitions.len().try_into().unwrap_or(0))
    }

    pub(crate) fn partition_of(&self, key: &str) -> Result<i32> {
        let count = self.remote.topic(NOTIFY_TOPIC)?.partitions.len();
        Ok(partition_for(key, count.try_into().unwrap_or(1)).cast_signed())
    }

    /// Sends a request to the leader of a partition of `__notify`, which holds the notification
    /// state of its users. Retries across a change of leader.
    pub(crate) async fn call_partition(
        &self,
        partition: i32,
        request: Request,
    ) -> NotifyResult<Reply> {
        Kind::Unavailable.ensure(
            !self.remote.node().is_cut_off_from_quorum(),
            "The node cannot reach a majority of the cluster.",
        )?;

        let router = &self.remote.router;
        let ledger_request = LedgerRequest(partition, request);
        let mut deadlines = router.deadlines_after(CALL_TIME_MAX);
        // Retries end after `NODE_TIMEOUT`, but a request that has reached the leader may take
        // longer.
        deadlines.retry_deadline = router.now() + NODE_TIMEOUT;
        let LedgerReply(reply) = Box::pin(router.call_leader(
            &(NOTIFY_TOPIC.into(), partition),
            &ledger_request,
            deadlines,
        ))
        .await?;
        Ok(reply?)
    }

    pub(crate) async fn call_user(
        &self,
        app_user: &AppUser,
        operation: UserOperation,
    ) -> NotifyResult<Reply> {
        self.call_user_with_id(app_user.app.id, &app_user.key, self.random(), operation)
            .await
    }

    /// Sends an operation on an end user's notifications to the leader of that user's partition.
    /// `key` is `APPLICATION/USER`, and `app` the application's id. A retry must have the same
    /// `request_id`, so that it is applied once.
    pub(crate) async fn call_user_with_id(
        &self,
        app: u32,
        key: &str,
        request_id: u64,
        operation: UserOperation,
    ) -> NotifyResult<Reply> {
        self.call_partition(
            self.partition_of(key)?,
            Request::User {
                app,
                key: key.to_owned(),
                request_id,
                operation,
            },
        )
        .await
    }

    /// Runs `scan`, such as a broadcast or a listing, over the next of an application's end users
    /// in one partition of `__notify`. It starts at the user key `from`, which is empty at first.
    /// The leader limits the work of one call, so the reply has the key to continue from, unless
    /// the partition is done.
    pub(crate) async fn scan_step(
        &self,
        partition: i32,
        app: &App,
        from: String,
        scan: Scan,
    ) -> NotifyResult<Reply> {
        self.call_partition(
            partition,
            Request::Scan {
                app: (app.id, app.name.clone()),
                from,
                scan,
            },
        )
        .await
    }

    /// Broadcasts or cancels a notification for all end users of an application, and sums the
    /// counts. It pages through all partitions of `__notify` concurrently. A failure in one does
    /// not stop the others.
    pub(crate) async fn scan_all(&self, app: &App, scan: &Scan) -> NotifyResult<MessageCounts> {
        let scan_partition = |partition| async move {
            let mut total = MessageCounts::default();
            let mut next = Some(String::new());
            while let Some(from) = next {
                let Reply::Counts(counts, next_key) =
                    self.scan_step(partition, app, from, scan.clone()).await?
                else {
                    return Err(unexpected_reply());
                };
                total += counts;
                next = next_key;
            }
            Ok(total)
        };

        let mut total = MessageCounts::default();
        for counts in futures_util::future::join_all(self.partitions().map(scan_partition)).await {
            total += counts?;
        }
        Ok(total)
    }
}

impl LedgerClient {
    /// Handles a request for a partition of `__notify` that this node leads. The ledger is that
    /// partition's state: the end users with their consents and notifications.
    ///
    /// A request for the users whose inboxes have changed is a long poll. It waits up to
    /// `CHANGES_WAIT` for a change.
    pub(crate) async fn handle_request(
        self: Arc<LedgerClient>,
        LedgerRequest(partition, request): LedgerRequest,
    ) -> Result<LedgerReply> {
        let call_local = async |request| match self.ledgers.handle(partition, request).await {
            // This node's metadata lacks the template so far. Fail the call itself as unavailable,
            // because that is temporary.
            Ok(Err(LedgerError::StaleMetadata)) => {
                Err(NotifyError::from(LedgerError::StaleMetadata).error)
            }
            result => result.map_err(unavailable),
        };
        let reply = match request {
            Request::InboxChanges(since) => {
                let mut change_signal = self.ledgers.subscribe();
                let deadline = Deadline::after(CHANGES_WAIT);
                loop {
                    change_signal.mark_unchanged();
                    match call_local(Request::InboxChanges(since)).await? {
                        Ok(Reply::InboxChanges(_, Some(changed_users)))
                            if changed_users.is_empty() && !deadline.has_passed() => {}
                        reply => break reply,
                    }
                    timeout(CHANGES_WAIT, change_signal.changed()).await;
                    // Let more changes gather, so that one reply reports many.
                    sleep(CHANGE_BATCH_PAUSE).await;
                }
            }
            request => call_local(request).await?,
        };
        Ok(LedgerReply(reply))
    }
}
