//! Live inboxes. A node asks each partition with streams which inboxes have changed, and wakes their streams. Each stream then
//! reads what follows its position. So a lost or doubled wake-up neither loses nor doubles a notice.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep, timeout};
use gateway::Kind;
use gateway::limits::RETRY_PAUSE;
use ledger::{Reading, Reply, Request};
use tokio::sync::Notify;

use crate::driver::client::{Feed, LedgerClient, NEWS_PAUSE};
use crate::failure::Outcome;
use crate::subscriber::Subscriber;
use crate::views::{Inbox, Notice};

/// The most streams of one user on one node, enough for the tabs of a browser. One token must not take all streams of the node.
const OF_USER_MAX: usize = 16;
/// Notices in one read.
const PAGE: usize = 50;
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
    place: (i32, u64),
    wakeup: Arc<Notify>,
    position: i64,
    unread: usize,
    events: VecDeque<InboxEvent>,
}

impl LedgerClient {
    /// Polls a partition for changed inboxes, and wakes their streams. It runs while the partition has streams on this node.
    async fn feed(self: Arc<LedgerClient>, partition: i32) {
        let mut mark = None;
        loop {
            let Ok(Reply::Changes(next, tags)) = self.at(partition, Request::Changes(mark)).await
            else {
                sleep(RETRY_PAUSE).await;
                continue;
            };

            mark = Some(next);
            if let Some(Feed { by_tag, .. }) = self.feeds.lock().get(&partition) {
                match tags {
                    Some(tags) => tags
                        .iter()
                        .filter_map(|it| by_tag.get(it))
                        .flatten()
                        .for_each(|it| it.notify_one()),
                    None => by_tag.values().flatten().for_each(|it| it.notify_one()),
                }
            }
            sleep(NEWS_PAUSE).await;
        }
    }
}

impl Subscriber {
    /// Follows the inbox after a position, or else from now on.
    pub async fn follow(self, after: Option<i64>) -> Outcome<InboxStream> {
        let ledgers = self.ledgers.clone();
        let wakeup = Arc::new(Notify::new());
        let place = (ledgers.partition_of(&self.person.key)?, ledger::tag_of(&self.person.key));
        {
            let mut feeds = ledgers.feeds.lock();
            let start = || Feed {
                by_tag: HashMap::new(),
                task: ledgers.remote.spawn(ledgers.clone().feed(place.0)),
            };
            let wakeups =
                feeds.entry(place.0).or_insert_with(start).by_tag.entry(place.1).or_default();
            Kind::Busy.unless(
                wakeups.len() < OF_USER_MAX,
                format_args!("A user has at most {OF_USER_MAX} streams on a node."),
            )?;
            wakeups.push(wakeup.clone());
        }

        let mut stream = InboxStream {
            subscriber: self,
            place,
            wakeup,
            position: 0,
            unread: 0,
            events: VecDeque::new(),
        };

        let Inbox { items: newest, unread, .. } =
            Box::pin(stream.subscriber.notices(Reading::Before(i64::MAX, 1))).await?;
        let end = newest.first().map_or(0, |it| it.position);
        stream.position = after.map_or(end, |it| it.min(end));
        stream.unread = unread;
        stream.events.push_back(InboxEvent::Ready(unread, stream.position));
        if stream.position < end {
            stream.wakeup.notify_one();
        }
        Ok(stream)
    }
}

impl InboxStream {
    /// Waits for the next event. It outlasts a change of leader.
    pub async fn next(&mut self) -> InboxEvent {
        let quiet = Deadline::after(IDLE_PERIOD);
        loop {
            let Subscriber { ledgers, person, expires, .. } = &self.subscriber;
            let left = u64::try_from(expires - ledgers.remote.now_ms()).unwrap_or(0);
            if left == 0
                || self.subscriber.is_revoked()
                || ledgers.catalog().app(&person.app.name) != Some(&person.app)
            {
                return InboxEvent::Expired;
            }

            if let Some(event) = self.events.pop_front() {
                return event;
            }
            if quiet.has_passed() {
                return InboxEvent::Idle;
            }

            if timeout(IDLE_PERIOD.min(Duration::from_millis(left)), self.wakeup.notified())
                .await
                .is_some()
                && Box::pin(self.read()).await.is_err()
            {
                sleep(RETRY_PAUSE).await;
                self.wakeup.notify_one();
            }
        }
    }

    /// Reads the next notices after the stream's position, and queues them as events, with any change of the unread count.
    async fn read(&mut self) -> Outcome<()> {
        let Inbox { items: notices, unread, next } =
            self.subscriber.notices(Reading::After(self.position, PAGE)).await?;
        if let Some(last) = notices.last() {
            self.position = last.position;
        }
        if next.is_some() {
            self.wakeup.notify_one();
        }

        self.events.extend(notices.into_iter().map(Box::new).map(InboxEvent::Notice));
        if std::mem::replace(&mut self.unread, unread) != unread {
            self.events.push_back(InboxEvent::Unread(unread));
        }
        Ok(())
    }
}

impl Drop for InboxStream {
    fn drop(&mut self) {
        let mut feeds = self.subscriber.ledgers.feeds.lock();
        let (partition, tag) = self.place;
        let Some(feed) = feeds.get_mut(&partition) else { return };
        let wakeups = feed.by_tag.entry(tag).or_default();
        wakeups.retain(|it| !Arc::ptr_eq(it, &self.wakeup));
        if wakeups.is_empty() {
            feed.by_tag.remove(&tag);
        }
        if feed.by_tag.is_empty() {
            feeds.remove(&partition).and_then(|it| it.task).inspect(|it| it.abort());
        }
    }
}
