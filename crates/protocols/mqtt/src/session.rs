//! A session at the connection that holds it: claiming, saving and releasing it.
//!
//! The front end keeps the packets that are under way, and this keeps the subscriptions and the cursors. A save stores
//! both as they are at one moment.

mod catching_up;
pub(crate) mod delivering;
mod directory;
mod figures;
pub(crate) mod publishing;
mod rewinding;
pub(crate) mod subscribing;

use crate::agent::MqttAgent;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::access::QuotaKind;
use broker::internal::SESSIONS_TOPIC;
use env::clock::{Timer, sleep};
use gateway::limits::RETRY_PAUSE;
use gateway::{
    Eviction, Flow, Kind, PartitionId, Response, Result, Spawned, incomplete, unavailable,
};

use crate::driver::client::ShardClient;
use crate::driver::inbox::{Chunk, Inbox};
use crate::machine::{
    Backlog, Claim, Holder, Kept, Marks, Message, Owed, Page, Peer, Progress, Release, Reply,
    Request, Save, Sent, Source, Subscription, Will, mark_of,
};
use crate::special::{is_silent, split_delay};

/// How often a claim is made. Clients that share an id can take turns for ever.
const CLAIMS_MAX: usize = 8;

/// What a new connection asks for.
#[derive(Debug)]
pub struct Arrival {
    /// The level of its protocol.
    pub level: u8,
    /// Whether an earlier session ends.
    pub is_clean: bool,
    /// How long the session outlives the connection.
    pub expiry_seconds: u32,
    /// Its will.
    pub will: Option<Box<Will>>,
    /// The most messages that it holds without acknowledging them.
    pub window: u16,
}

/// The session of the agent's client id. Dropping it releases it.
pub struct Session {
    pub(crate) agent: MqttAgent,
    pub(crate) flow: Flow,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) token: u64,
    /// The token of the session's first holder.
    pub(crate) birth: u64,
    /// The leader epoch in which its shard last gave up records, or 0.
    pub(crate) recovery: u32,
    pub(crate) window: u16,
    saves: u64,
    /// Sorted by slot.
    pub(crate) subscriptions: Vec<(u64, Subscription)>,
    /// Only for a session with many subscriptions.
    directory: Option<Box<Directory>>,
    /// Only while it subscribes below `$SYS`.
    figures: Option<Box<Figures>>,
    pub(crate) has_unsaved_subscriptions: bool,
    /// Shared subscriptions from this slot on have not joined their shares.
    pub(crate) unjoined_from: u64,
    pub(crate) current: Option<Current>,
    /// Where logs have lost their ends, until the front end has marked its messages.
    pub(crate) cuts: Marks,
    /// `None` while the session only takes what the feeds bring.
    pub(crate) late: Option<Box<Late>>,
    /// The quota is used up.
    pub(crate) pause: Option<Box<Timer>>,
    /// Lets the sources of messages take turns.
    pub(crate) turn: usize,
    /// What the release will say.
    farewell: (Option<Box<Progress>>, Release),
}

/// The slots of a session's subscriptions by their texts, and their bytes.
struct Directory {
    slots: HashMap<String, u64>,
    bytes: usize,
}

/// What a subscriber of figures still gets.
struct Figures {
    timer: Timer,
    /// The last first.
    due: Vec<Message>,
    /// The slots of its subscriptions below `$SYS`.
    slots: Vec<u64>,
    /// A subscription gets its first values as retained messages.
    is_first: bool,
}

/// The chunk that is being sent.
pub(crate) struct Current {
    pub chunk: Arc<Chunk>,
    /// The places of its messages with the slots that have selected them, the last one first.
    pub hits: Vec<(u32, u64)>,
    /// Below this offset, the client was away.
    pub online_from: i64,
}

/// What a session reads by itself.
#[derive(Default)]
pub(crate) struct Late {
    /// For each partition, until it is live: what the shard knew, and its end when the client came back.
    pub backlog: Vec<(Backlog, i64)>,
    pub read: Option<(PartitionId, i64, Spawned<Result<Response>>)>,
    /// Subscriptions that get retained messages before anything else, with their slots and barriers.
    pub owed: VecDeque<(u64, Owed, Marks)>,
    /// The rest of a page for the first of them, and the name after which the next page begins.
    pub page: Option<(VecDeque<Kept>, Option<String>)>,
    pub next_page: Option<Spawned<Result<Page>>>,
    pub doubts: Vec<Doubt>,
}

/// A partition that may have lost its end since the session was stored.
pub(crate) struct Doubt {
    pub partition: PartitionId,
    /// The stored epoch, and where it has ended.
    pub epoch: i32,
    pub end: Spawned<Result<i64>>,
}

impl Current {
    pub(crate) fn next_message(&self) -> Option<&(i64, Arc<Message>)> {
        self.chunk.messages.get(self.hits.last()?.0 as usize)
    }

    pub(crate) fn cursor(&self) -> Option<(PartitionId, i64)> {
        Some((self.chunk.partition, self.next_message()?.0))
    }
}

impl MqttAgent {
    /// Takes the session of this agent's client id, also from another connection. If the session goes on, this returns
    /// its progress, and whether that is older than what its client has seen.
    pub async fn attach(self, arrival: Arrival) -> Result<(Session, Option<(Progress, bool)>)> {
        let fanout = self.fanout.clone();
        let gateway = self.gateway().clone();
        let Arrival { level, is_clean, expiry_seconds, mut will, window } = arrival;
        let remote = &fanout.remote;
        if let Some(Will { message, .. }) = will.as_deref() {
            let config = gateway.config();
            match self.require_publishing(&config.mqtt, &message.name) {
                Err(error) if error.is(Kind::Denied) && is_silent(&config.mqtt, &message.name) => {
                    will = None;
                }
                outcome => {
                    outcome?;
                    if let (1.., name) = split_delay(&message.name)? {
                        remote.check_delay(&config, name)?;
                    }
                    self.pay(QuotaKind::Produce, crate::record::size_of(message)).await;
                }
            }
        }

        if expiry_seconds > 0 && !self.has_names() {
            let why = "A user who may neither publish nor subscribe cannot keep a session.";
            gateway.guard().denied(
                self.caller(),
                "connect",
                &format!("MQTT client {}", self.client()),
                why,
            );
            return Err(Kind::Denied.because(why));
        }

        self.require_service()?;
        remote.ensure_shards().await?;
        let node = gateway.node();
        let token = gateway.env().random.next_u64();
        let epoch = gateway.image().broker(node).ok_or_else(incomplete)?.epoch;
        let peer = Peer {
            principal: self.caller().principal().into(),
            address: self.caller().address(),
            level,
        };
        let holder = Holder { node: node.0, epoch, token };
        let is_guarded = !gateway.guard().is_open();
        let mut claim =
            Claim { holder, peer, is_guarded, is_clean, expiry_seconds, will, replaces: None };

        // From here on, a failure releases the session: a claim may count although its answer was lost.
        let mut session =
            Session::new(self, token, window, Release { keeps_will: false, expiry_seconds });
        for _ in 0..CLAIMS_MAX {
            let client = session.agent.client();
            match remote
                .ask(client, Request::Claim(client.clone(), Box::new(claim.clone())))
                .await?
            {
                Reply::Claimed(None) => return Ok((session, None)),
                Reply::Claimed(Some(resumed)) => {
                    let shards = remote.topic(SESSIONS_TOPIC)?;
                    let shard =
                        shards.partition(remote.shard_of(client)?).ok_or_else(incomplete)?;
                    session.recovery = shard.safety.forced_epoch().0.unsigned_abs();
                    let is_stale = resumed.is_stale;
                    if let Some(progress) = session.resume(*resumed).await? {
                        return Ok((session, Some((progress, is_stale))));
                    }
                }
                Reply::Held(holder) => {
                    // After a freeze, the holder may be the next connection of this very client.
                    session.flow.require_tenure()?;
                    remote.evict(holder, Eviction::TakenOver).await;
                    claim.replaces = Some(holder);
                }
                Reply::Foreign => {
                    let why = "The session of this client id belongs to another user.";
                    gateway.guard().denied(
                        session.agent.caller(),
                        "connect",
                        &format!("MQTT client {client}"),
                        why,
                    );
                    return Err(Kind::Denied.because(why));
                }
                Reply::Full => {
                    return Err(Kind::Busy.because("The cluster has mqtt.max.sessions sessions, or the user has its share of them."));
                }
                _ => return Err(incomplete()),
            }
        }

        Err(unavailable(
            "other connections keep taking this client id, or the nodes have different rules",
        ))
    }
}

impl Session {
    fn new(agent: MqttAgent, token: u64, window: u16, release: Release) -> Session {
        Session {
            inbox: agent.fanout.remote.inboxes.add(token),
            flow: agent.flow(),
            agent,
            token,
            birth: token,
            recovery: 0,
            window,
            saves: 0,
            subscriptions: Vec::new(),
            directory: None,
            figures: None,
            has_unsaved_subscriptions: false,
            unjoined_from: 0,
            current: None,
            cuts: Marks::new(),
            late: None,
            pause: None,
            turn: 0,
            farewell: (None, release),
        }
    }

    /// For whom it acts.
    #[must_use]
    pub fn agent(&self) -> &MqttAgent {
        &self.agent
    }

    /// See [`Arrival::window`].
    #[must_use]
    pub fn window(&self) -> u16 {
        self.window
    }

    /// Whether it may have gone on from an older state than its client knows, because a person has given up the newer ones.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.recovery > 0
    }

    /// Leaves the messages of its shared subscriptions to the other members.
    pub fn stop_sharing(&self) {
        for (slot, subscription) in &self.subscriptions {
            subscription
                .membership
                .iter()
                .for_each(|it| self.agent.fanout.shares.leave(&it.share, *slot));
        }
        while self.inbox.take_leased().is_some() {}
    }

    /// Whether a message or a save waits for room on a disk.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.flow.is_held()
    }

    /// Ready once the connection has to end. It also names the task that new messages wake.
    pub fn poll_eviction(&self, context: &Context<'_>) -> Poll<Eviction> {
        self.inbox.poll_eviction(context)
    }

    /// Whether its subscriptions have changed since the last save began.
    #[must_use]
    pub fn has_unsaved_subscriptions(&self) -> bool {
        self.has_unsaved_subscriptions
    }

    /// Stores the session. It adds the cursors to the front end's part. One save is under way at a time.
    ///
    /// After a failure, the connection has to end. [`Kind::NotHeld`] says that the session is another one's.
    pub fn save(&mut self, progress: Progress) -> impl Future<Output = Result<()>> + Send + use<> {
        let agent = self.agent.clone();
        let flow = self.flow.clone();
        let save = self.snapshot(Some(progress));
        async move {
            agent.pay(QuotaKind::Produce, size_of(&save)).await;
            let request = Request::Save(agent.client().clone(), save);
            let reply = agent.fanout.remote.ask_for(&flow, agent.client(), request).await?;
            Kind::TooLarge.unless(
                !matches!(reply, Reply::Full),
                "The user has its share of the subscriptions.",
            )?;
            Kind::NotHeld
                .unless(matches!(reply, Reply::Done), "The connection has lost its session.")
        }
    }

    /// Ends the connection's hold. That is stored in the background, however long it takes.
    pub fn release(mut self, progress: Progress, release: Release) {
        // A save with the subscriptions may have failed.
        self.has_unsaved_subscriptions = release.expiry_seconds > 0;
        self.farewell = (Some(Box::new(progress)), release);
    }

    pub(crate) fn remote(&self) -> &Arc<ShardClient> {
        &self.agent.fanout.remote
    }

    /// The slots and filters of the subscriptions that are not shared.
    pub(crate) fn filters(&self) -> impl Iterator<Item = (u64, &str)> {
        self.subscriptions
            .iter()
            .filter(|it| it.1.membership.is_none())
            .map(|(slot, it)| (*slot, &*it.filter))
    }

    /// Marks those sent messages whose records a log has lost, so that no new record is sent in their place. It has to be
    /// called before each further message joins them.
    pub fn mark_lost<'a>(&mut self, sent: impl Iterator<Item = &'a mut Sent>) {
        if !self.cuts.is_empty() {
            sent.for_each(|it| self.mark(it));
            self.cuts = Marks::new();
        }
    }

    fn mark(&self, sent: &mut Sent) {
        if let Source::Record(partition, offset) | Source::Retained(_, partition, offset) =
            &mut sent.source
            && self.cuts.iter().any(|it| it.0 == *partition && it.1 <= *offset)
        {
            *offset = -1;
        }
    }

    pub(crate) fn reaches(&self, prefix: &str) -> bool {
        self.filters().any(|it| names::reaches(it.1, prefix))
    }

    pub(crate) fn subscription(&self, slot: u64) -> Option<&Subscription> {
        Some(&self.subscriptions[self.subscriptions.binary_search_by_key(&slot, |it| it.0).ok()?].1)
    }

    fn snapshot(&mut self, progress: Option<Progress>) -> Box<Save> {
        let progress = progress.map(|mut progress| {
            let epochs = self.epochs();
            let mut cursors = self.agent.fanout.positions(|prefix| self.reaches(prefix));
            self.take_cuts();
            progress.sent.iter_mut().for_each(|it| self.mark(it));
            self.inbox.cursors(&mut cursors);
            cursors.extend(self.current.as_ref().and_then(Current::cursor));
            let owed = self.late.iter().flat_map(|it| &it.owed).map(|it| it.1.clone()).collect();
            Progress { cursors: cursors.into_iter().collect(), owed, epochs, ..progress }
        });

        if let Some(Progress { cursors, .. }) =
            progress.as_ref().filter(|_| self.has_unsaved_subscriptions)
        {
            // A start that the cursor has reached says nothing more.
            for (_, Subscription { since, .. }) in &mut self.subscriptions {
                since.retain(|(partition, start)| mark_of(cursors, *partition) < Some(*start));
                since.shrink_to_fit();
            }
            self.directory.iter_mut().for_each(|it| it.measure(&self.subscriptions));
        }

        let progress = progress.filter(|_| self.farewell.1.expiry_seconds > 0);
        let subscriptions = std::mem::take(&mut self.has_unsaved_subscriptions)
            .then(|| self.subscriptions.iter().map(|it| it.1.clone()).collect());
        self.saves += 1;
        Box::new(Save { token: self.token, number: self.saves, subscriptions, progress })
    }
}

/// About the bytes of a save without its outbox, which counts when it is appended.
fn size_of(Save { subscriptions, progress, .. }: &Save) -> usize {
    let filters =
        subscriptions.iter().flatten().map(|it| it.filter.len() + size_of_val(&*it.since));
    let progress = progress.iter().map(|it| size_of_val(&*it.cursors) + size_of_val(&*it.received));
    filters.chain(progress).sum()
}

impl Drop for Session {
    fn drop(&mut self) {
        let progress = self.farewell.0.take();
        let release = self.farewell.1;
        let save = self.snapshot(progress.map(|it| *it));
        let fanout = &self.agent.fanout;
        fanout.remove(self.filters());
        self.stop_sharing();
        self.inbox.clear();

        let remote = fanout.remote.clone();
        let client = self.agent.client().clone();
        let token = self.token;
        fanout.remote.spawn(async move {
            // Otherwise the session would stay held, and its will unsent, as long as this node lives.
            let request = Request::Release(client.clone(), save, release);
            while remote.ask(&client, request.clone()).await.is_err_and(|it| !it.is(Kind::NoTopic))
            {
                sleep(RETRY_PAUSE).await;
            }
            remote.inboxes.remove(token);
        });
    }
}
