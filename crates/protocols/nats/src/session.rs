//! One connection as its front end uses it: permissions, quotas, and what a subject means.
//!
//! No operation waits. Where the connection must not go on at once, it gets a [`Pause`].

pub(crate) mod asking;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::{Call, Id};
use broker::access::{Action, QuotaKind, Resource};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use gateway::limits::ID_BYTES_MAX;
use gateway::{Kind, Result};
use subjects::headers::{self, Block};
use subjects::service::{Mode, Per};
use subjects::{Message, NOTICES, RESULTS};

use crate::agent::NatsAgent;
use crate::driver::clients::{ClientState, Refusal, Subscription};
use crate::driver::router::SubjectRouter;
use crate::driver::routing::{Audience, callbacks};
use crate::driver::signal::Identity;
use crate::driver::sink::{Round, Sink};
use crate::driver::storing::{Backlog, Event};
use crate::driver::table::Table;
use crate::limits::{BACKLOG_BYTES_MAX, CROWDED_PAUSE, ROUND_BYTES_MAX, SUBSCRIPTIONS_BYTES_MAX};
use crate::metrics::{Dropped, PUBLISHED};

/// The longest wait of a publisher for delivery memory. With a longer one, it would miss the answers to its pings.
const ROOM_WAIT: Duration = Duration::from_secs(1);

/// Clients ask JetStream under this prefix, and report "no responders" as its absence.
const JETSTREAM: &str = "$JS.API.";
/// Requests to the broker itself begin with this.
pub(crate) const OWN: &str = "$WALSER.";

/// What a connection waits for before its next operation.
pub type Pause = BoxFuture<'static, ()>;

/// A connection that publishes and subscribes. Dropping it ends its subscriptions.
pub struct Client {
    agent: NatsAgent,
    client: Arc<ClientState>,
    round: Round,
    published: Published,
    /// Whether its subscriptions have changed since the last flush, so that other nodes may not know them.
    has_changed: bool,
    /// Its events that wait to be stored in topics.
    backlog: Option<Arc<Backlog>>,
}

/// What a connection has published in the current round.
#[derive(Default)]
struct Published {
    messages: u64,
    bytes: usize,
}

impl NatsAgent {
    /// Begins a connection whose messages go to `sink`.
    pub async fn join(&self, sink: Arc<dyn Sink>, has_echo: bool) -> Result<Client> {
        let router = &self.router;
        self.require_service()?;
        router.until_in_step().await;

        let who = Arc::new(Identity {
            principal: self.caller().principal().into(),
            address: self.caller().address(),
        });
        let client = Arc::new(ClientState {
            id: router.next_id(),
            sink,
            who,
            caller: self.caller().clone(),
            has_echo,
            is_known: Default::default(),
            subscriptions: Default::default(),
            grants: Default::default(),
        });

        let mut table = router.table.write();
        Kind::Unavailable.unless(!table.is_leaving, "The node stops.")?;
        table.clients.insert(client.id, client.clone());
        Ok(Client {
            agent: self.clone(),
            client,
            round: Round::default(),
            published: Published::default(),
            has_changed: false,
            backlog: None,
        })
    }
}

impl Client {
    /// The agent of its caller.
    #[must_use]
    pub fn agent(&self) -> &NatsAgent {
        &self.agent
    }

    /// Publishes a message. Its subscribers are woken by [`Client::end_round`].
    ///
    /// A request to the broker itself, whose subject begins with `OWN`, is returned as a [`Pause`]: a future that the connection has to
    /// await before its next operation.
    pub fn publish(&mut self, message: Message<'_>) -> std::result::Result<Option<Pause>, Refusal> {
        let Client { agent, client, round, published, backlog, .. } = self;
        let Message { subject, reply, .. } = message;
        let router = &agent.router;
        published.messages += 1;
        published.bytes += message.size();

        if subject.starts_with(RESULTS) {
            router.answer_call(client.id, message, round);
            return Ok(None);
        }

        let checked = headers::checked(message.headers);
        let message = Message { headers: &checked, ..message };
        let table = router.table.read();
        let reply_status = |table: &Table, headers: &[u8], round: &mut Round| {
            if subjects::is_subject(reply) {
                let status = Message { subject: reply, headers, ..Message::default() };
                router.hand_to_client(table, client.id, status, |_| true, round);
            }
        };

        let is_valid =
            subjects::is_subject(subject) && (reply.is_empty() || subjects::is_subject(reply));
        if !is_valid {
            reply_status(&table, headers::NO_RESPONDERS, round);
            return Err(Refusal::Invalid);
        }
        if headers::is_trace_only(message.headers) {
            return Ok(None);
        }

        if subject.starts_with(JETSTREAM) || subject.starts_with(NOTICES) {
            reply_status(&table, headers::NO_RESPONDERS, round);
            return Ok(None);
        }

        // Reply and callback subjects must not be reserved ones, or a worker's answer would end a call of somebody else.
        if is_reserved(reply) || callbacks(&message).flatten().any(is_reserved) {
            return Err(Refusal::DeniedReply);
        }

        let service = table.services.of(subject);
        if !router.guard().is_open() {
            authorize_publish(agent, client, &table, &message, service.is_some())
                .inspect_err(|_| Dropped::Denied.count())?;
        }

        match service {
            None if subject.starts_with(OWN) => {
                return Ok(Some(agent.take_request(message.owned())));
            }
            None => {
                let is_received = router.route(&table, message, Audience::All(Some(client)), round);
                if !is_received {
                    reply_status(&table, headers::NO_RESPONDERS, round);
                }
            }
            Some((pattern, Mode::Timed { .. })) => {
                let block = Block::default()
                    .with(headers::SERVICE, &**pattern)
                    .with(headers::PRINCIPAL, &*client.who.principal);
                let headers = block.with_those(message.headers, |_| true).finish();
                let message = Message { headers: &headers, ..message };

                let is_received = router.route(&table, message, Audience::Workers, round);
                let (calls, errors) = (1, u64::from(!is_received));
                router.count(pattern, calls, errors);
                if !is_received {
                    reply_status(&table, headers::NO_RESPONDERS, round);
                }
            }
            Some((pattern, Mode::Bound(topic))) => {
                broker::activity::note_write(topic);
                let backlog = backlog.get_or_insert_with(|| {
                    Arc::new(Backlog::new(agent.clone(), Arc::downgrade(&client.sink)))
                });
                backlog.push(Event {
                    pattern: pattern.clone(),
                    topic: topic.clone(),
                    message: message.owned(),
                });
            }
            Some((pattern, Mode::Keyed(options))) => {
                let caller = router.peer(client.id);
                let Some(actor) = Id::of(pattern, options.per, subject, caller) else {
                    reply_status(
                        &table,
                        &headers::error(400, "A key has at most 256 bytes."),
                        round,
                    );
                    return Ok(None);
                };

                // A shard that keeps an actor for this connection has to be told when the connection ends.
                let has_session_actor = options.per == Per::Session;
                client.is_known.fetch_or(has_session_actor, Relaxed);
                drop(table);
                let principal = client.who.principal.clone();
                router.call(Call { actor, caller, principal, message: message.owned() }, round);
            }
        }
        Ok(None)
    }

    /// Subscribes. Stored events that are published after the pause reach the subscription.
    pub fn subscribe(
        &mut self,
        sid: &[u8],
        filter: &str,
        queue: Option<&str>,
    ) -> std::result::Result<Option<Pause>, Refusal> {
        let router = self.agent.router.clone();
        let client = self.client.clone();
        if !subjects::is_filter(filter) {
            return Err(Refusal::Invalid);
        }

        let may_read = {
            let table = router.table.read();
            let would_work = queue.is_some()
                && matches!(
                    table.services.of(filter),
                    Some((_, Mode::Keyed(_) | Mode::Timed { .. }))
                );
            if would_work && !router.may_work(&client.who, filter) {
                return Err(deny(&self.agent, Action::Alter, filter));
            }
            router.may_read(&client.who, filter, table.services.topic_of(filter))
        };
        if queue.is_some_and(|it| self.agent.require(Action::Read, Resource::group(it)).is_err()) {
            return Err(Refusal::Denied);
        }

        let is_inbox = subjects::inbox_of(filter).is_some();
        broker::activity::note_filter(if is_inbox { "_INBOX" } else { filter });

        let filter = Arc::<str>::from(filter);
        let size = 64 + sid.len() + filter.len() + queue.map_or(0, str::len);
        let share =
            router.table.read().bytes.take(self.agent.caller(), size, SUBSCRIPTIONS_BYTES_MAX);
        let subscription = Subscription {
            _share: share.ok_or(Refusal::TooMany)?,
            id: router.next_id(),
            client,
            sid: sid.into(),
            filter: filter.clone(),
            queue: queue.map(Arc::from),
            delivered: 0.into(),
            most: u64::MAX.into(),
        };

        let outcome = if may_read {
            router.subscribe(subscription, &mut self.round)
        } else {
            Err(Refusal::Denied)
        };
        match outcome {
            Err(Refusal::Denied) => return Err(deny(&self.agent, Action::Read, &filter)),
            outcome => outcome?,
        }
        self.has_changed = true;

        if router.are_feeds_placed(&filter) {
            return Ok(None);
        }
        Ok(Some(async move { router.until_feeds_are_placed(&filter).await }.boxed()))
    }

    /// Ends a subscription once it has had `messages_max` messages, which may be at once.
    pub fn unsubscribe(&mut self, sid: &[u8], messages_max: u64) {
        self.router().unsubscribe(&self.client, sid, messages_max);
        self.has_changed = true;
    }

    /// A pause until all nodes know the connection's subscriptions, and its stored events have an outcome. `None` if that is
    /// already so.
    pub fn flush(&mut self) -> Option<Pause> {
        let must_ask = std::mem::take(&mut self.has_changed)
            && self.agent.gateway().image().brokers().nth(1).is_some();
        let router = must_ask.then(|| self.router().clone());
        let backlog = self.backlog.clone().filter(|it| it.bytes() > 0);
        if router.is_none() && backlog.is_none() {
            return None;
        }

        let flushing = async move {
            OptionFuture::from(router.as_ref().map(SubjectRouter::flush)).await;
            OptionFuture::from(backlog.map(|it| it.until_at_most(0))).await;
        };
        Some(flushing.boxed())
    }

    /// Whether the connection has published so much that its subscribers should get their turn.
    #[must_use]
    pub fn is_round_full(&self) -> bool {
        self.round.bytes >= ROUND_BYTES_MAX
    }

    /// Wakes the subscribers of what the connection has published. Returns a pause if they, the log or the quota cannot keep up.
    pub fn end_round(&mut self) -> Option<Pause> {
        let Round { is_crowded, bytes: delivered, .. } = std::mem::take(&mut self.round);
        let published = std::mem::take(&mut self.published);
        if published.messages == 0 {
            return None;
        }
        PUBLISHED.fetch_add(published.messages, Relaxed);
        self.router().reap();

        let lacks_memory = self.router().budget.is_crowded();
        let pause = self.agent.pause_for(QuotaKind::Produce, published.bytes);
        let delay = if is_crowded || lacks_memory { CROWDED_PAUSE } else { Duration::ZERO };

        // A backlog outlives its connection, so a full disk could gather any number of them.
        let backlog_max = if lacks_memory { 0 } else { BACKLOG_BYTES_MAX };
        let backlog = self.backlog.as_ref().filter(|it| it.bytes() > backlog_max).cloned();

        // Plain messages cannot wait in a log, so the publisher waits until the next ones have room.
        let mut room = self.agent.gateway().budget().deliveries().urgent_room();
        let room = (!room.try_count(delivered)).then_some(room);

        if backlog.is_none() && room.is_none() && pause.is_none() && delay.is_zero() {
            return None;
        }
        let pausing = async move {
            sleep(delay).await;
            OptionFuture::from(pause).await;
            if let Some(mut room) = room {
                env::clock::timeout(ROOM_WAIT, room.turn()).await;
            }
            OptionFuture::from(backlog.map(|it| it.until_at_most(backlog_max / 2))).await;
        };
        Some(pausing.boxed())
    }

    /// Charges sent bytes to the caller's quota. Returns the pause that the connection has to make before it sends more.
    #[must_use]
    pub fn charge_sent(&self, bytes: usize) -> Option<broker::security::Pause> {
        self.agent.pause_for(QuotaKind::Fetch, bytes)
    }

    pub(crate) fn router(&self) -> &Arc<SubjectRouter> {
        &self.agent.router
    }

    pub(crate) fn client(&self) -> &ClientState {
        &self.client
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.router().dismiss(&self.client);
    }
}

/// Checks that a connection may publish a message, and may name its reply and callback subjects.
///
/// Receivers get the right to answer on those subjects, and the broker answers for a service. So the publisher must be entitled
/// to them.
fn authorize_publish(
    agent: &NatsAgent,
    client: &ClientState,
    table: &Table,
    message: &Message<'_>,
    is_service: bool,
) -> std::result::Result<(), Refusal> {
    let Message { subject, reply, .. } = *message;
    let Identity { principal, address } = &*client.who;
    let may_write = |subject: &str| {
        (subjects::inbox_of(subject).is_some() && client.is_granted(subject))
            || agent.gateway().guard().permits_subjects(
                (principal, *address),
                Action::Write,
                (subject, table.services.topic_of(subject)),
            )
    };

    let is_to_broker = subject.starts_with(OWN);
    if !is_to_broker && !may_write(subject) {
        return Err(deny(agent, Action::Write, subject));
    }

    let may_name = |target: &str, is_answered_by_broker: bool| {
        if subjects::inbox_of(target).is_some() {
            return !table.inboxes.is_foreign(target, &client.who) || client.is_granted(target);
        }
        if target.is_empty() {
            return true;
        }
        let needs_permission = is_answered_by_broker || table.services.of(target).is_some();
        !needs_permission || may_write(target)
    };
    let may_name_callback = |target: &str| {
        let is_answered_by_broker = false;
        may_name(target, is_answered_by_broker)
    };
    if may_name(reply, is_service || is_to_broker)
        && callbacks(message).all(|callback| callback.is_some_and(may_name_callback))
    {
        return Ok(());
    }

    deny(agent, Action::Write, reply);
    Err(Refusal::DeniedReply)
}

/// Whether a subject belongs to the broker itself.
fn is_reserved(subject: &str) -> bool {
    [RESULTS, NOTICES, OWN].iter().any(|it| subject.starts_with(it))
}

/// Writes a refusal to the audit log, whose lines must not grow with what a client sends.
fn deny(agent: &NatsAgent, action: Action, subject: &str) -> Refusal {
    let subject = format!("subject {}", &subject[..subject.floor_char_boundary(ID_BYTES_MAX)]);
    agent.gateway().guard().denied(
        agent.caller(),
        action.name(),
        &subject,
        "no rule allows it, or one denies it",
    );
    Refusal::Denied
}
