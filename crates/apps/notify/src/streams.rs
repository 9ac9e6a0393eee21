//! Live inboxes. A node asks each partition with streams which inboxes have changed, and wakes
//! their streams. Each stream then reads what follows its position. So a lost or doubled wake-up
//! neither loses nor doubles a notice.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep, timeout};
use gateway::Kind;
use gateway::limits::RETRY_BACKOFF;
use ledger::{ReadSelection, Reply, Request};
use tokio::sync::Notify;

use crate::driver::client::{CHANGE_BATCH_PAUSE, InboxWatch, LedgerClient};
use crate::failure::NotifyResult;
use crate::subscriber::Subscriber;
use crate::views::{Inbox, Notice};

/// The most streams of one user on one node, enough for the tabs of a browser. One token must not
/// take all streams of the node.
const STREAMS_PER_USER_MAX: usize = 16;
/// Notices in one read.
const PAGE_SIZE: usize = 50;
/// A stream says something this often, so that proxies keep it and a lost client is noticed.
const IDLE_PERIOD: Duration = Duration::from_secs(25);

/// What a stream tells.
#[derive(Debug)]
pub enum InboxEvent {
    /// It has begun. It has the count of unread notices, and the position from which it goes on.
    Ready(usize, i64),
    /// A new notice.
    Notice(Box<Notice>),
    /// The count of unread notices has changed.
    Unread(usize),
    /// Nothing has happened for a while.
    Idle,
    /// The token has ended. Nothing follows.
    Expired,
}

/// A user's inbox as it changes.
pub struct InboxStream {
    subscriber: Subscriber,
    partition: i32,
    /// The hash under which the ledger reports changes of this user's inbox.
    user_hash: u64,
    wakeup: Arc<Notify>,
    position: i64,
    unread: usize,
    events: VecDeque<InboxEvent>,
}

impl LedgerClient {
    /// Long-polls a partition of `__notify` for the end users whose notification inboxes have
    /// changed, and wakes their live streams on this node. It is aborted when the last such stream
    /// ends.
    async fn watch_inboxes(self: Arc<LedgerClient>, partition: i32) {
        let mut cursor = None;
        loop {
            let Ok(Reply::InboxChanges(next, changed_users)) = self
                .call_partition(partition, Request::InboxChanges(cursor))
                .await
            else {
                sleep(RETRY_BACKOFF).await;
                continue;
            };

            cursor = Some(next);
            if let Some(InboxWatch {
                wakeups_by_user, ..
            }) = self.inbox_watches.lock().get(&partition)
            {
                match changed_users {
                    Some(changed_users) => changed_users
                        .iter()
                        .filter_map(|user_hash| wakeups_by_user.get(user_hash))
                        .flatten()
                        .for_each(|wakeup| wakeup.notify_one()),
                    // The leader cannot tell which inboxes have changed, as after a failover, so
                    // wake all.
                    None => wakeups_by_user
                        .values()
                        .flatten()
                        .for_each(|wakeup| wakeup.notify_one()),
                }
            }
            sleep(CHANGE_BATCH_PAUSE).await;
        }
    }
}

impl Subscriber {
    /// Opens a live stream of the user's inbox, after the position `after`, or else from now on.
    /// The first stream of a partition on this node starts the task that polls it for changes.
    pub async fn follow(self, after: Option<i64>) -> NotifyResult<InboxStream> {
        let ledgers = self.ledgers.clone();
        let wakeup = Arc::new(Notify::new());
        let partition = ledgers.partition_of(&self.app_user.key)?;
        let user_hash = ledger::user_hash(&self.app_user.key);
        {
            let mut watches = ledgers.inbox_watches.lock();
            let start = || InboxWatch {
                wakeups_by_user: HashMap::new(),
                task: ledgers
                    .remote
                    .spawn(ledgers.clone().watch_inboxes(partition)),
            };
            let wakeups = watches
                .entry(partition)
                .or_insert_with(start)
                .wakeups_by_user
                .entry(user_hash)
                .or_default();
            Kind::Busy.ensure(
                wakeups.len() < STREAMS_PER_USER_MAX,
                format_args!("A user has at most {STREAMS_PER_USER_MAX} streams on a node."),
            )?;
            wakeups.push(wakeup.clone());
        }

        let mut stream = InboxStream {
            subscriber: self,
            partition,
            user_hash,
            wakeup,
            position: 0,
            unread: 0,
            events: VecDeque::new(),
        };

        // The stream is registered before this read, so no later notice is missed.
        let Inbox {
            items: newest,
            unread,
            ..
        } = Box::pin(
            stream
                .subscriber
                .read_inbox(ReadSelection::InboxBefore(i64::MAX, 1)),
        )
        .await?;
        let end = newest.first().map_or(0, |notice| notice.position);
        stream.position = after.map_or(end, |after| after.min(end));
        stream.unread = unread;
        stream
            .events
            .push_back(InboxEvent::Ready(unread, stream.position));
        if stream.position < end {
            stream.wakeup.notify_one();
        }
        Ok(stream)
    }
}

impl InboxStream {
    /// Waits for the next event of a user's live inbox. It retries failed reads, so it outlasts a
    /// change of leader. It returns `Expired` once the token has expired or was revoked, or the
    /// application has changed.
    pub async fn next(&mut self) -> InboxEvent {
        let idle_deadline = Deadline::after(IDLE_PERIOD);
        loop {
            let Subscriber {
                ledgers,
                app_user,
                expires,
                ..
            } = &self.subscriber;
            let token_ms_left = u64::try_from(expires - ledgers.remote.now_ms()).unwrap_or(0);
            if token_ms_left == 0
                || self.subscriber.is_revoked()
                || ledgers.catalog().app(&app_user.app.name) != Some(&app_user.app)
            {
                return InboxEvent::Expired;
            }

            if let Some(event) = self.events.pop_front() {
                return event;
            }
            if idle_deadline.has_passed() {
                return InboxEvent::Idle;
            }

            if timeout(
                IDLE_PERIOD.min(Duration::from_millis(token_ms_left)),
                self.wakeup.notified(),
            )
            .await
            .is_some()
                && Box::pin(self.fetch_events()).await.is_err()
            {
                // The read has failed. Wake this stream again, so that it retries.
                sleep(RETRY_BACKOFF).await;
                self.wakeup.notify_one();
            }
        }
    }

    /// Reads the next notices after the stream's position, and queues them as events, with any
    /// change of the unread count.
    async fn fetch_events(&mut self) -> NotifyResult<()> {
        let Inbox {
            items: notices,
            unread,
            next,
        } = self
            .subscriber
            .read_inbox(ReadSelection::InboxAfter(self.position, PAGE_SIZE))
            .await?;
        if let Some(last) = notices.last() {
            self.position = last.position;
        }
        // More notices follow, so read again at once.
        if next.is_some() {
            self.wakeup.notify_one();
        }

        self.events
            .extend(notices.into_iter().map(Box::new).map(InboxEvent::Notice));
        if self.unread != unread {
            self.unread = unread;
            self.events.push_back(InboxEvent::Unread(unread));
        }
        Ok(())
    }
}

impl Drop for InboxStream {
    /// Unregisters this live stream of a user's notifications. The last stream of a partition also
    /// stops the task that polls the partition for changes.
    fn drop(&mut self) {
        let mut watches = self.subscriber.ledgers.inbox_watches.lock();
        let (partition, user_hash) = (self.partition, self.user_hash);
        let Some(watch) = watches.get_mut(&partition) else {
            return;
        };
        let wakeups = watch.wakeups_by_user.entry(user_hash).or_default();
        wakeups.retain(|wakeup| !Arc::ptr_eq(wakeup, &self.wakeup));
        if wakeups.is_empty() {
            watch.wakeups_by_user.remove(&user_hash);
        }
        if watch.wakeups_by_user.is_empty() {
            watches
                .remove(&partition)
                .and_then(|watch| watch.task)
                .inspect(|task| task.abort());
        }
    }
}
