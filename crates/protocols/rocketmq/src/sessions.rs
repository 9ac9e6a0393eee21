//! What a node remembers of its clients: which producers it can ask, and which leases it renews.
//!
//! Losing a session loses no message. Its leases end, and its producer registers again.
//!
//! Lock order: the table, then a session.

pub(crate) mod table;

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use broker::security::PoolReservation;
use futures_util::{StreamExt, stream};
use gateway::{Disposition, Kind};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::table::{Generation, ProducerTopic, Registration, Session, SessionKey, Subscription};
use crate::agent::RocketAgent;
use crate::call::Call;
use crate::driver::rpc::CheckerSupport;
use crate::guests;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, INVISIBLE_MIN, RENEWAL_MAX, SESSION_ITEMS_MAX, SESSIONS_MAX};
use crate::proto::Name;
use crate::shared::GrpcServerState;
use crate::status::{Code, Result};

/// A client is alive for so long after a heartbeat. It sends one every 10 seconds.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// A silent client without a stream is forgotten after this time.
const SESSION_RETENTION: Duration = Duration::from_secs(120);

/// A registration may fail, and a group without members expires.
const GROUP_REGISTRATION_PERIOD: Duration = Duration::from_secs(60);

pub(crate) const TOO_MANY_ITEMS: &str =
    "the clients of this node, or of this user, hold too many messages and topics";

const RENEWAL_PERIOD: Duration = Duration::from_secs(1);
const RENEWALS_AT_ONCE: usize = 1_024;

impl Call {
    /// Reserves `count` entries in the node's session state, within the limits of the user and the
    /// node.
    pub(crate) fn reserve_session_entries(&self, count: usize) -> Result<PoolReservation> {
        let items =
            self.server
                .sessions
                .entry_slots
                .take(self.agent.caller(), count, SESSION_ITEMS_MAX);
        items.ok_or_else(|| Code::Busy.with_message(TOO_MANY_ITEMS))
    }

    /// Finds or creates the caller's session, which is this node's in-memory state of one client,
    /// and marks it as alive. Fails if the node or the user has too many sessions.
    pub(crate) fn touch_session(&self) -> Result<Arc<Mutex<Session>>> {
        let key = self.session_key();
        let mut table = self.server.sessions.table.lock();
        let session = match table.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(vacant) => {
                let session_slot =
                    self.server
                        .sessions
                        .session_slots
                        .take(self.agent.caller(), 1, SESSIONS_MAX);
                Code::Busy.ensure(
                    session_slot.is_some(),
                    "this node has too many clients, or too many of this user",
                )?;
                vacant.insert(Arc::new(Mutex::new(Session {
                    _slot: session_slot,
                    ..Session::default()
                })))
            }
        };
        session.lock().alive_until = self.server.now() + HEARTBEAT_TIMEOUT;
        Ok(session.clone())
    }

    /// The current [`Generation`] of a topic.
    pub(crate) fn state_generation(&self, topic: &str) -> Result<Generation> {
        Ok(Generation {
            topic: self.server.topic(topic)?.id,
            group_reset_count: self.server.gateway.group_reset_count(),
        })
    }

    /// Finds or creates a session's subscription to a topic in a group. Also registers the group at
    /// the broker in the background, so that admin tools list it. That is repeated periodically,
    /// and after the topic was recreated or a group was reset.
    pub(crate) fn subscription<'a>(
        &self,
        session: &'a mut Session,
        group: &Arc<str>,
        topic: &Arc<str>,
    ) -> Result<&'a mut Subscription> {
        let subscription = match session.subscriptions.entry((group.clone(), topic.clone())) {
            Entry::Occupied(subscription) => subscription.into_mut(),
            Entry::Vacant(entry) => {
                let entry_reservation = self.reserve_session_entries(1)?;
                // Report the new subscription to the coordinator at the next scan.
                session.next_registration_at = Duration::ZERO;
                entry.insert(Subscription {
                    agent: self.agent.clone(),
                    last_attempt: None,
                    filter: None,
                    lite_topics: watch::Sender::default(),
                    lite_reservation: None,
                    last_registration: None,
                    marked_keyed_in: None,
                    _reservation: entry_reservation,
                })
            }
        };

        let generation = self.state_generation(topic)?;
        let now = self.server.now();
        let is_registered = subscription.last_registration.is_some_and(|last| {
            last.generation == generation && now <= last.registered_at + GROUP_REGISTRATION_PERIOD
        });

        if !is_registered {
            let agent = self.agent.clone();
            let group = group.clone();
            let topic = topic.clone();
            // The background task counts as several entries, which limits how many of them a user
            // can start.
            let reservation = self.reserve_session_entries(BATCH_MAX / 16)?;
            let server = self.server.clone();
            env::spawn(async move {
                // After a failure, the next period registers the group.
                let _ = agent.register_share_topic(group, topic).await;
                drop(reservation);
                server.sessions.group_registered.notify_one();
            });
            subscription.last_registration = Some(Registration {
                generation,
                registered_at: now,
            });
        }
        Ok(subscription)
    }

    /// Records that the caller produces to a topic, so that it can get transaction checks for it.
    /// `name` is the client's name of the topic.
    pub(crate) fn register_producer_topic(
        &self,
        topic: Arc<str>,
        name: &Name,
        support: CheckerSupport,
    ) -> Result<()> {
        let has_checker = support == CheckerSupport::Confirmed;
        let published = ProducerTopic {
            name: name.clone(),
            has_checker,
            _reservation: self.reserve_session_entries(1)?,
        };
        self.touch_session()?
            .lock()
            .producer_topics
            .entry(topic)
            .or_insert(published)
            .has_checker |= has_checker;
        Ok(())
    }

    /// Removes the session of a client that shuts down, and leaves its groups.
    ///
    /// The client's leases, the locks on the messages that it has received, are shortened to
    /// `INVISIBLE_MIN`. It can still acknowledge them for that moment, and then other consumers get
    /// them.
    pub(crate) async fn end_session(&self) {
        let Some(session) = self
            .server
            .sessions
            .table
            .lock()
            .remove(&self.session_key())
        else {
            return;
        };
        let leases = std::mem::take(&mut session.lock().auto_renewed_leases);
        let registrations = guests::registrations_of(&self.server, &session.lock());

        let releasing = stream::iter(leases).for_each_concurrent(
            RENEWALS_AT_ONCE,
            |(receipt, lease)| async move {
                renew_lease(
                    &lease.agent,
                    &receipt,
                    lease.group,
                    lease.topic,
                    INVISIBLE_MIN,
                )
                .await;
            },
        );
        releasing.await;
        Box::pin(guests::leave_groups(registrations)).await;
    }

    fn session_key(&self) -> SessionKey {
        SessionKey {
            principal: self.agent.caller().principal().to_string(),
            client_id: self.client_id().to_owned(),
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
    lease_duration: Duration,
}

/// Periodically renews the message leases (invisible durations) of live push consumers, and removes
/// the sessions of silent clients.
pub(crate) async fn maintain_sessions(server: Arc<GrpcServerState>) {
    loop {
        env::clock::sleep(RENEWAL_PERIOD).await;
        let now = server.now();
        server.sessions.table.lock().retain(|_, session| {
            let is_in_use = Arc::strong_count(session) > 1;
            is_in_use || now < session.lock().alive_until + SESSION_RETENTION
        });

        let renew = |renewal: Renewal| async move {
            let Renewal {
                session,
                agent,
                receipt,
                group,
                topic,
                lease_duration,
            } = renewal;
            if !renew_lease(&agent, &receipt, group, topic, lease_duration).await {
                session.lock().auto_renewed_leases.remove(&receipt);
            }
        };
        stream::iter(due_renewals(&server, now))
            .for_each_concurrent(RENEWALS_AT_ONCE, renew)
            .await;
    }
}

/// Collects the message leases of live push consumers that are due for renewal, and schedules the
/// next one after a third of the lease's duration. Stops renewing a lease after `RENEWAL_MAX`.
fn due_renewals(server: &GrpcServerState, now: Duration) -> Vec<Renewal> {
    let mut renewals = Vec::new();
    for session in server.sessions.all() {
        let mut state = session.lock();
        state
            .auto_renewed_leases
            .retain(|_, lease| now < lease.leased_at + RENEWAL_MAX);
        if now >= state.alive_until {
            continue;
        }

        for (receipt, lease) in state
            .auto_renewed_leases
            .iter_mut()
            .filter(|(_, lease)| lease.next_renewal_at <= now)
        {
            let lease_duration = server
                .gateway
                .group_settings(&lease.group)
                .leases
                .record_lock_duration;
            lease.next_renewal_at = now + lease_duration / 3;
            renewals.push(Renewal {
                session: session.clone(),
                agent: lease.agent.clone(),
                receipt: receipt.clone(),
                group: lease.group.clone(),
                topic: lease.topic.clone(),
                lease_duration,
            });
        }
    }
    renewals
}

/// Makes a consumer's lease (lock) on a message end `duration` from now. Returns false if the lease
/// is lost for good, and true after success or a transient error.
async fn renew_lease(
    agent: &RocketAgent,
    receipt: &Receipt,
    group: Arc<str>,
    topic: Arc<str>,
    duration: Duration,
) -> bool {
    let Receipt {
        partition,
        offset,
        token,
        ..
    } = *receipt;
    let topic_partition = (topic, partition);
    let queue = receipt.queue_name(&group);
    let outcome = agent
        .settle_lease(
            queue,
            topic_partition,
            offset,
            token,
            Disposition::Renew(duration),
            RENEWAL_PERIOD,
        )
        .await;
    !outcome.is_err_and(|error| matches!(error.kind, Kind::NotHeld | Kind::NoTopic | Kind::Denied))
}
