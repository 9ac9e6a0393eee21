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

use self::table::{Age, Published, Read, Renewed, Session};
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
    /// Room for so many entries in sessions.
    pub(crate) fn items(&self, count: usize) -> Result<Portion> {
        let items = self.shared.sessions.items.take(self.agent.caller(), count, SESSION_ITEMS_MAX);
        items.ok_or_else(|| Code::Busy.because(TOO_MANY_ITEMS))
    }

    /// The caller's session, which counts as alive now.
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

    pub(crate) fn age(&self, topic: &str) -> Result<Age> {
        Ok((self.shared.topic(topic)?.id, self.shared.gateway.queues_forgotten()))
    }

    /// What a session knows of a group and a topic. It also keeps the group known to tools.
    pub(crate) fn read<'a>(
        &self,
        session: &'a mut Session,
        group: &Arc<str>,
        topic: &Arc<str>,
    ) -> Result<&'a mut Read> {
        let read = match session.read.entry((group.clone(), topic.clone())) {
            Entry::Occupied(read) => read.into_mut(),
            Entry::Vacant(entry) => {
                let _item = self.items(1)?;
                session.shown_until = Duration::ZERO;
                entry.insert(Read {
                    agent: self.agent.clone(),
                    attempt: Default::default(),
                    filter: Default::default(),
                    lite_topics: Default::default(),
                    lite_items: Default::default(),
                    registered: Default::default(),
                    marked: Default::default(),
                    _item,
                })
            }
        };

        let age = self.age(topic)?;
        let now = self.shared.now();
        if read.registered.is_none_or(|(then, at)| then != age || now > at + REGISTER_EVERY) {
            let agent = self.agent.clone();
            let group = group.clone();
            let topic = topic.clone();
            let room = self.items(BATCH_MAX / 16)?;
            let shared = self.shared.clone();
            env::spawn(async move {
                drop((agent.register(group, topic).await, room));
                shared.sessions.registered.notify_one();
            });
            read.registered = Some((age, now));
        }
        Ok(read)
    }

    /// Notes that the caller can be asked about the transactions of a topic.
    pub(crate) fn publishes(&self, topic: Arc<str>, name: &Name, is_proven: bool) -> Result<()> {
        let new = Published { name: name.clone(), is_proven, _item: self.items(1)? };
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
        let release = |(receipt, it): (Receipt, Renewed)| async move {
            hold(&it.agent, &receipt, (it.group, it.topic), INVISIBLE_MIN).await;
        };
        stream::iter(renewed).for_each_concurrent(RENEWALS_AT_ONCE, release).await;
        Box::pin(guests::leave(groups)).await;
    }

    fn session_key(&self) -> (String, String) {
        (self.agent.caller().principal().to_string(), self.client().to_owned())
    }
}

/// Renews the leases of living push consumers, and forgets silent clients.
pub(crate) async fn keep(shared: Arc<Shared>) {
    loop {
        env::clock::sleep(RENEWAL_PERIOD).await;
        let now = shared.now();
        let mut renewals = Vec::new();
        let shared = &shared;
        shared
            .sessions
            .table
            .lock()
            .retain(|_, it| Arc::strong_count(it) > 1 || now < it.lock().alive_until + KEPT_FOR);

        for session in shared.sessions.all() {
            let mut state = session.lock();
            state.renewed.retain(|_, it| now < it.since + RENEWAL_MAX);
            let is_alive = now < state.alive_until;
            for (receipt, it) in
                state.renewed.iter_mut().filter(|(_, it)| is_alive && it.next <= now)
            {
                let time = shared.gateway.group_settings(&it.group).leases.record_lock_duration;
                it.next = now + time / 3;
                renewals.push((
                    (session.clone(), it.agent.clone()),
                    receipt.clone(),
                    (it.group.clone(), it.topic.clone()),
                    time,
                ));
            }
        }

        let renewing = stream::iter(renewals).for_each_concurrent(
            RENEWALS_AT_ONCE,
            |((session, agent), receipt, names, time)| async move {
                if !hold(&agent, &receipt, names, time).await {
                    session.lock().renewed.remove(&receipt);
                }
            },
        );
        renewing.await;
    }
}

/// Sets the end of a lease. Returns false if it has ended before.
async fn hold(
    agent: &RocketAgent,
    receipt: &Receipt,
    (group, topic): (Arc<str>, Arc<str>),
    time: Duration,
) -> bool {
    let Receipt { partition, offset, token, .. } = *receipt;
    let place = (topic, partition);
    let group = receipt.queue(&group);
    let outcome = agent
        .settle((group, place), (offset, token), Disposition::Renew(time), RENEWAL_PERIOD)
        .await;
    !outcome.is_err_and(|error| matches!(error.kind, Kind::NotHeld | Kind::NoTopic | Kind::Denied))
}
