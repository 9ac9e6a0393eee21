//! What a node remembers of its clients: which producers it can ask, and which leases it renews.
//!
//! Losing a session loses no message. Its leases end, and its producer registers again.
//!
//! Lock order: the table, then a session.

pub(crate) mod table;

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use broker::security::Portion;
use futures_util::{StreamExt, stream};
use gateway::{Disposition, Kind};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::table::{Generation, PublishedTopic, Registration, Session, SessionKey, Subscription};
use crate::agent::RocketAgent;
use crate::call::Call;
use crate::guests;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, INVISIBLE_MIN, RENEWAL_MAX, SESSION_ITEMS_MAX, SESSIONS_MAX};
use crate::proto::Name;
use crate::shared::Shared;
use crate::status::{Code, Result};

/// A client is alive for so long after a heartbeat. It sends one every 10 seconds.
const ALIVE_FOR: Duration = Duration::from_secs(30);

/// A silent client without a stream is forgotten after this time.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// A registration may fail, and a group without members expires.
const REGISTER_EVERY: Duration = Duration::from_secs(60);

pub(crate) const TOO_MANY_ITEMS: &str =
    "the clients of this node, or of this user, hold too many messages and topics";

const RENEWAL_PERIOD: Duration = Duration::from_secs(1);
const RENEWALS_AT_ONCE: usize = 1_024;

impl Call {
    /// Reserves room for `count` entries in sessions, within the limits of the user and the node.
    pub(crate) fn items(&self, count: usize) -> Result<Portion> {
        let items = self.shared.sessions.items.take(self.agent.caller(), count, SESSION_ITEMS_MAX);
        items.ok_or_else(|| Code::Busy.because(TOO_MANY_ITEMS))
    }

    /// Finds or creates the caller's session, and marks it as alive.
    pub(crate) fn session(&self) -> Result<Arc<Mutex<Session>>> {
        let key = self.session_key();
        let mut table = self.shared.sessions.table.lock();
        let session = match table.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => {
                let share = self.shared.sessions.count.take(self.agent.caller(), 1, SESSIONS_MAX);
                Code::Busy.unless(
                    share.is_some(),
                    "this node has too many clients, or too many of this user",
                )?;
                free.insert(Arc::new(Mutex::new(Session { _share: share, ..Session::default() })))
            }
        };
        session.lock().alive_until = self.shared.now() + ALIVE_FOR;
        Ok(session.clone())
    }

    /// The current [`Generation`] of a topic.
    pub(crate) fn generation(&self, topic: &str) -> Result<Generation> {
        Ok(Generation {
            topic: self.shared.topic(topic)?.id,
            queues_forgotten: self.shared.gateway.queues_forgotten(),
        })
    }

    /// Finds or creates a session's subscription to a topic in a group. Also keeps the group registered, so that tools see it.
    pub(crate) fn subscription<'a>(
        &self,
        session: &'a mut Session,
        group: &Arc<str>,
        topic: &Arc<str>,
    ) -> Result<&'a mut Subscription> {
        let subscription = match session.subscriptions.entry((group.clone(), topic.clone())) {
            Entry::Occupied(subscription) => subscription.into_mut(),
            Entry::Vacant(entry) => {
                let _item = self.items(1)?;
                session.shown_until = Duration::ZERO;
                entry.insert(Subscription {
                    agent: self.agent.clone(),
                    attempt: None,
                    filter: None,
                    lite_topics: watch::Sender::default(),
                    lite_items: None,
                    registered: None,
                    marked: None,
                    _item,
                })
            }
        };

        let generation = self.generation(topic)?;
        let now = self.shared.now();
        let is_registered = subscription
            .registered
            .is_some_and(|last| last.generation == generation && now <= last.at + REGISTER_EVERY);

        if !is_registered {
            let agent = self.agent.clone();
            let group = group.clone();
            let topic = topic.clone();
            let room = self.items(BATCH_MAX / 16)?;
            let shared = self.shared.clone();
            env::spawn(async move {
                let _ = agent.register(group, topic).await;
                drop(room);
                shared.sessions.registered.notify_one();
            });
            subscription.registered = Some(Registration { generation, at: now });
        }
        Ok(subscription)
    }

    /// Notes that the caller can be asked about the transactions of a topic.
    pub(crate) fn note_published_topic(
        &self,
        topic: Arc<str>,
        name: &Name,
        is_proven: bool,
    ) -> Result<()> {
        let new = PublishedTopic { name: name.clone(), is_proven, _item: self.items(1)? };
        self.session()?.lock().published.entry(topic).or_insert(new).is_proven |= is_proven;
        Ok(())
    }

    /// Forgets a client that stops. Its messages go to others after a moment, in which it can still settle them.
    pub(crate) async fn end_session(&self) {
        let Some(session) = self.shared.sessions.table.lock().remove(&self.session_key()) else {
            return;
        };
        let renewed = std::mem::take(&mut session.lock().renewed);
        let groups = guests::groups(&self.shared, &session.lock());

        let releasing = stream::iter(renewed).for_each_concurrent(
            RENEWALS_AT_ONCE,
            |(receipt, lease)| async move {
                renew_lease(&lease.agent, &receipt, lease.group, lease.topic, INVISIBLE_MIN).await;
            },
        );
        releasing.await;
        Box::pin(guests::leave(groups)).await;
    }

    fn session_key(&self) -> SessionKey {
        SessionKey {
            principal: self.agent.caller().principal().to_string(),
            client_id: self.client().to_owned(),
        }
    }
}

/// A lease that is due for renewal.
struct Renewal {
    session: Arc<Mutex<Session>>,
    agent: RocketAgent,
    receipt: Receipt,
    group: Arc<str>,
    topic: Arc<str>,
    /// How long the renewed lease lasts.
    time: Duration,
}

/// Renews the leases of living push consumers, and forgets silent clients.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    loop {
        env::clock::sleep(RENEWAL_PERIOD).await;
        let now = shared.now();
        shared.sessions.table.lock().retain(|_, session| {
            let is_in_use = Arc::strong_count(session) > 1;
            is_in_use || now < session.lock().alive_until + KEPT_FOR
        });

        let renew = |renewal: Renewal| async move {
            let Renewal { session, agent, receipt, group, topic, time } = renewal;
            if !renew_lease(&agent, &receipt, group, topic, time).await {
                session.lock().renewed.remove(&receipt);
            }
        };
        stream::iter(due_renewals(&shared, now)).for_each_concurrent(RENEWALS_AT_ONCE, renew).await;
    }
}

/// Collects the leases of living clients that are due, and schedules their next renewal. Forgets leases after `RENEWAL_MAX`.
fn due_renewals(shared: &Shared, now: Duration) -> Vec<Renewal> {
    let mut renewals = Vec::new();
    for session in shared.sessions.all() {
        let mut state = session.lock();
        state.renewed.retain(|_, lease| now < lease.since + RENEWAL_MAX);
        if now >= state.alive_until {
            continue;
        }

        for (receipt, lease) in state.renewed.iter_mut().filter(|(_, lease)| lease.next <= now) {
            let time = shared.gateway.group_settings(&lease.group).leases.record_lock_duration;
            lease.next = now + time / 3;
            renewals.push(Renewal {
                session: session.clone(),
                agent: lease.agent.clone(),
                receipt: receipt.clone(),
                group: lease.group.clone(),
                topic: lease.topic.clone(),
                time,
            });
        }
    }
    renewals
}

/// Makes a lease end `time` from now. Returns false if the lease is lost for good.
async fn renew_lease(
    agent: &RocketAgent,
    receipt: &Receipt,
    group: Arc<str>,
    topic: Arc<str>,
    time: Duration,
) -> bool {
    let Receipt { partition, offset, token, .. } = *receipt;
    let place = (topic, partition);
    let queue = receipt.queue(&group);
    let outcome =
        agent.settle(queue, place, offset, token, Disposition::Renew(time), RENEWAL_PERIOD).await;
    !outcome.is_err_and(|error| matches!(error.kind, Kind::NotHeld | Kind::NoTopic | Kind::Denied))
}
