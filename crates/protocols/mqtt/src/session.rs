//! A session at the connection that holds it: claiming, saving and releasing it.
//!
//! The connection keeps the packets that are under way, and the session keeps the subscriptions and
//! the cursors. A save stores both as they are at one moment.

mod catching_up;
pub(crate) mod delivering;
mod directory;
mod figures;
pub(crate) mod publishing;
mod rewinding;
pub(crate) mod subscribing;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::access::QuotaKind;
use broker::internal::SESSIONS_TOPIC;
use broker::key_filters::KeyFilters;
use env::clock::{Timer, sleep};
use gateway::limits::RETRY_BACKOFF;
use gateway::{
    AbortOnDrop, Eviction, Kind, PartitionId, Response, Result, WriteFlow, incomplete_response,
    unavailable,
};

use crate::agent::MqttAgent;
use crate::driver::client::ShardClient;
use crate::driver::inbox::{Chunk, Inbox};
use crate::machine::{
    Backlog, Claim, Message, Page, PartitionOffsets, Peer, PendingRetained, Progress, Release,
    Reply, Request, RetainedMessage, Save, SentMessage, SessionHolder, Source, Subscription, Will,
    partition_value,
};
use crate::special::{drops_denied_silently, split_delay};

/// The most claims that one connection makes. Clients that share an id could otherwise take the
/// session from each other for ever.
const CLAIMS_MAX: usize = 8;

/// What a new connection asks for.
#[derive(Debug)]
pub struct AttachRequest {
    /// The level of its protocol.
    pub protocol_level: u8,
    /// Whether an earlier session ends.
    pub is_clean: bool,
    /// How long the session outlives the connection.
    pub expiry_seconds: u32,
    /// Its will.
    pub will: Option<Box<Will>>,
    /// The most messages that it holds without acknowledging them.
    pub in_flight_max: u16,
}

/// How far a session that goes on had come.
#[derive(Debug, Default)]
pub struct ResumedProgress {
    /// What the last save has stored.
    pub progress: Progress,
    /// Whether the client may have seen more than that.
    pub is_stale: bool,
}

/// The session of the agent's client id. Dropping it releases it.
pub struct Session {
    pub(crate) agent: MqttAgent,
    pub(crate) write_flow: WriteFlow,
    pub(crate) inbox: Arc<Inbox>,
    /// Identifies this connection as the holder of the session.
    pub(crate) token: u64,
    /// The token of the session's first holder.
    pub(crate) first_holder_token: u64,
    /// The leader epoch in which the session's shard last lost records in a forced recovery, or 0.
    pub(crate) recovery_epoch: u32,
    pub(crate) in_flight_max: u16,
    save_count: u64,
    /// Sorted by subscription key.
    pub(crate) subscriptions: Vec<KeyedSubscription>,
    /// An index of `subscriptions`. Only a session with many of them has one.
    subscription_index: Option<Box<SubscriptionIndex>>,
    /// The state of the broker's statistics, while the session subscribes below `$SYS`.
    sys_stats: Option<Box<SysStatistics>>,
    pub(crate) has_unsaved_subscriptions: bool,
    /// Shared subscriptions from this subscription key on have not joined their shares.
    pub(crate) first_unjoined_subscription_key: u64,
    pub(crate) current_chunk: Option<CurrentChunk>,
    /// The offsets at which logs were truncated, until the connection has called
    /// [`Session::invalidate_truncated`].
    pub(crate) truncations: PartitionOffsets,
    /// Empty unless a subscription has begun while a transaction was open.
    pub(crate) pre_subscription_records: Vec<PreSubscriptionRecords>,
    /// `None` while the session only takes what the fetchers bring.
    pub(crate) catch_up: Option<Box<CatchUp>>,
    /// Runs while the client's quota is used up.
    pub(crate) throttle: Option<broker::security::ClientThrottle>,
    /// Lets the sources of messages take turns.
    pub(crate) rotation: usize,
    /// The progress that the release will store.
    final_progress: Option<Box<Progress>>,
    /// What the release will say about the will and the expiry.
    release: Release,
}

/// A subscription with its key, the number by which this node knows it.
pub(crate) struct KeyedSubscription {
    pub subscription_key: u64,
    pub subscription: Subscription,
}

/// Records that are older than a subscription, and that an open transaction held back when it
/// began.
///
/// The shards had not seen them either, so those with the retain flag complete its retained
/// messages.
pub(crate) struct PreSubscriptionRecords {
    pub subscription_key: u64,
    pub partition: PartitionId,
    /// They end before this offset.
    pub end: i64,
    /// Whether the subscription has asked for retained messages.
    pub sends_retained: bool,
}

/// The index of a subscription key in subscriptions that are sorted by subscription key.
fn index_of(subscriptions: &[KeyedSubscription], subscription_key: u64) -> Option<usize> {
    subscriptions
        .binary_search_by_key(&subscription_key, |entry| entry.subscription_key)
        .ok()
}

/// The subscription with this key. `subscriptions` is sorted by subscription key.
fn find_subscription(
    subscriptions: &[KeyedSubscription],
    subscription_key: u64,
) -> Option<&Subscription> {
    Some(&subscriptions[index_of(subscriptions, subscription_key)?].subscription)
}

/// The subscription keys of a session's subscriptions by their texts, and their bytes.
struct SubscriptionIndex {
    subscription_keys: HashMap<String, u64>,
    bytes: usize,
}

/// The `$SYS` statistics that a session has yet to get, and the timer for the next ones.
struct SysStatistics {
    timer: Timer,
    /// The messages that are still to be sent, in reverse order.
    unsent: Vec<Message>,
    /// The subscription keys of its subscriptions below `$SYS`.
    subscription_keys: Vec<u64>,
    /// Whether the next values are a subscription's first, which are sent as retained messages.
    is_first: bool,
}

/// The chunk that is being sent.
pub(crate) struct CurrentChunk {
    pub chunk: Arc<Chunk>,
    /// The matches that are still to be sent, in reverse order.
    pub hits: Vec<Hit>,
    /// Below this offset, the client was offline.
    pub reconnect_offset: i64,
}

/// A message of a chunk that a subscription matches. Hits sort by their messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hit {
    /// The index of the message in its chunk.
    pub message_index: u32,
    pub subscription_key: u64,
}

/// What a session reads by itself, because the fetchers do not bring it.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// One for each partition, until that is live.
    pub backlog: Vec<PartitionBacklog>,
    pub read: Option<PartitionRead>,
    /// Subscriptions that get retained messages before anything else.
    pub pending_retained: VecDeque<RetainedCursor>,
    /// The rest of a page for the first subscription in `pending_retained`.
    pub page: Option<RetainedPage>,
    pub next_page: Option<AbortOnDrop<Result<Page>>>,
    pub epoch_checks: Vec<EpochCheck>,
}

/// What has waited in one partition while the client was offline.
pub(crate) struct PartitionBacklog {
    /// Where the shard has found matching messages.
    pub indexed: Backlog,
    /// The end of the partition when the client came back.
    pub reconnect_offset: i64,
}

/// A running read of a partition in which the session is behind.
pub(crate) struct PartitionRead {
    pub partition: PartitionId,
    pub from: i64,
    /// The read returns only the records with these keys. Without them, it returns all.
    pub filters: Option<KeyFilters>,
    pub response: AbortOnDrop<Result<Response>>,
}

/// A subscription that has not got all its retained messages yet.
pub(crate) struct RetainedCursor {
    pub subscription_key: u64,
    pub pending: PendingRetained,
    /// From these offsets on, the subscription gets messages from the partitions instead.
    pub live_start_offsets: PartitionOffsets,
}

/// Retained messages that are read and not sent yet.
pub(crate) struct RetainedPage {
    pub messages: VecDeque<RetainedMessage>,
    /// The name after which the next page begins. `None` on the last page.
    pub resume: Option<String>,
}

impl CatchUp {
    pub(crate) fn backlog_of(&self, partition: PartitionId) -> Option<&PartitionBacklog> {
        self.backlog
            .iter()
            .find(|backlog| backlog.indexed.partition == partition)
    }

    pub(crate) fn forget_backlog(&mut self, partition: PartitionId) {
        self.backlog
            .retain(|backlog| backlog.indexed.partition != partition);
    }
}

/// Finds out whether a partition has lost its end since the session was stored.
pub(crate) struct EpochCheck {
    pub partition: PartitionId,
    /// The leader epoch of the stored offsets.
    pub epoch: i32,
    /// The offset at which that epoch has ended.
    pub end: AbortOnDrop<Result<i64>>,
}

impl CurrentChunk {
    /// The next message to send, with its offset.
    pub(crate) fn next_message(&self) -> Option<&(i64, Arc<Message>)> {
        self.chunk
            .messages
            .get(self.hits.last()?.message_index as usize)
    }

    /// The partition and the offset of the next message to send.
    pub(crate) fn cursor(&self) -> Option<(PartitionId, i64)> {
        let (offset, _) = self.next_message()?;
        Some((self.chunk.partition, *offset))
    }
}

impl Session {
    /// Asks the shard to reserve `bytes` for a retained message of `mqtt_topic`. Returns false if
    /// it is full.
    pub(crate) async fn reserve_retained_space(
        &self,
        mqtt_topic: &str,
        bytes: usize,
    ) -> Result<bool> {
        self.shard_client()
            .reserve_retained_space(mqtt_topic, bytes)
            .await
    }
}

impl MqttAgent {
    /// Deducts `bytes` for a retained message from this node's allowance. Returns false if the
    /// shard has to reserve them instead.
    pub(crate) fn use_retained_allowance(&self, mqtt_topic: &str, bytes: usize) -> bool {
        self.fanout
            .shard_client
            .use_retained_allowance(mqtt_topic, bytes)
    }
    /// Claims the session of this agent's client id, and takes it over from another connection if
    /// necessary. If an earlier session is resumed, this also returns its progress.
    pub async fn attach(
        self,
        request: AttachRequest,
    ) -> Result<(Session, Option<ResumedProgress>)> {
        let fanout = self.fanout.clone();
        let gateway = self.gateway().clone();
        let shard_client = &fanout.shard_client;
        let AttachRequest {
            protocol_level,
            is_clean,
            expiry_seconds,
            will,
            in_flight_max: window,
        } = request;

        let will = self.check_will(will).await?;
        if expiry_seconds > 0 && !self.has_any_mqtt_permission() {
            return Err(self.deny_connect(
                "A user who may neither publish nor subscribe cannot keep a session.",
            ));
        }
        self.require_node_available()?;
        shard_client.ensure_shards().await?;

        let node = gateway.node_id();
        let token = gateway.env().random.next_u64();
        let epoch = gateway
            .image()
            .broker(node)
            .ok_or_else(incomplete_response)?
            .epoch;
        let peer = Peer {
            principal: self.caller().principal().into(),
            address: self.caller().address(),
            level: protocol_level,
        };
        let holder = SessionHolder {
            node: node.0,
            epoch,
            token,
        };
        let has_authentication = !gateway.guard().is_auth_disabled();
        let mut claim = Claim {
            holder,
            peer,
            has_authentication,
            is_clean,
            expiry_seconds,
            will,
            replaces: None,
        };

        // From here on, a failure releases the session: a claim may count although its reply was
        // lost.
        let mut session = Session::new(
            self,
            token,
            window,
            Release {
                keeps_will: false,
                expiry_seconds,
            },
        );
        for _ in 0..CLAIMS_MAX {
            let client = session.agent.client_id();
            match shard_client
                .call(
                    client,
                    Request::Claim(client.clone(), Box::new(claim.clone())),
                )
                .await?
            {
                Reply::Claimed(None) => return Ok((session, None)),
                Reply::Claimed(Some(resumed)) => {
                    let shards = shard_client.topic(SESSIONS_TOPIC)?;
                    let shard = shards
                        .partition(shard_client.shard_of(client)?)
                        .ok_or_else(incomplete_response)?;
                    session.recovery_epoch = shard.election_state.unclean_epoch().0.unsigned_abs();

                    let is_stale = resumed.is_stale;
                    if let Some(progress) = session.resume(*resumed).await? {
                        return Ok((session, Some(ResumedProgress { progress, is_stale })));
                    }
                }
                Reply::InUseBy(holder) => {
                    // After a freeze, the holder may be the next connection of this very client.
                    session.write_flow.require_not_fenced()?;
                    shard_client.evict(holder, Eviction::TakenOver).await;
                    claim.replaces = Some(holder);
                }
                Reply::OwnedByOtherUser => {
                    let reason = "The session of this client id belongs to another user.";
                    return Err(session.agent.deny_connect(reason));
                }
                Reply::Full => {
                    let reason = "The cluster has mqtt.max.sessions sessions, or the user has its share of them.";
                    return Err(Kind::Busy.error(reason));
                }
                _ => return Err(incomplete_response()),
            }
        }

        Err(unavailable(
            "other connections keep taking this client id, or the nodes have different topic mappings",
        ))
    }

    /// Checks that the client may publish its will, and charges it to the quota. Returns `None` for
    /// a will that is dropped silently.
    async fn check_will(&self, will: Option<Box<Will>>) -> Result<Option<Box<Will>>> {
        let Some(Will { message, .. }) = will.as_deref() else {
            return Ok(None);
        };
        let config = self.gateway().config();
        match self.authorize_publish(&config.mqtt, &message.name) {
            Err(error)
                if error.is(Kind::Denied) && drops_denied_silently(&config.mqtt, &message.name) =>
            {
                return Ok(None);
            }
            authorization => authorization?,
        }

        let (delay_seconds, mqtt_topic) = split_delay(&message.name)?;
        if delay_seconds > 0 {
            self.fanout.shard_client.check_delay(&config, mqtt_topic)?;
        }
        self.charge_quota_and_wait(QuotaKind::Produce, crate::record::size_of(message))
            .await;
        Ok(will)
    }

    /// Writes a refused CONNECT to the audit log, and returns its error.
    fn deny_connect(&self, reason: &str) -> gateway::Error {
        let resource = format!("MQTT client {}", self.client_id());
        self.gateway()
            .guard()
            .audit_denial(self.caller(), "connect", &resource, reason);
        Kind::Denied.error(reason)
    }
}

impl Session {
    /// Creates an empty session, and registers its inbox for fetched messages. `token` identifies
    /// the connection. `release` says what happens to the will and the expiry if the session is
    /// dropped.
    fn new(agent: MqttAgent, token: u64, in_flight_max: u16, release: Release) -> Session {
        Session {
            inbox: agent.fanout.shard_client.inboxes.add(token),
            write_flow: agent.new_write_flow(),
            agent,
            token,
            first_holder_token: token,
            recovery_epoch: 0,
            in_flight_max,
            save_count: 0,
            subscriptions: Vec::new(),
            subscription_index: None,
            sys_stats: None,
            has_unsaved_subscriptions: false,
            first_unjoined_subscription_key: 0,
            current_chunk: None,
            truncations: PartitionOffsets::new(),
            pre_subscription_records: Vec::new(),
            catch_up: None,
            throttle: None,
            rotation: 0,
            final_progress: None,
            release,
        }
    }

    /// The agent of the session's client.
    #[must_use]
    pub fn agent(&self) -> &MqttAgent {
        &self.agent
    }

    /// See [`AttachRequest::in_flight_max`].
    #[must_use]
    pub fn in_flight_max(&self) -> u16 {
        self.in_flight_max
    }

    /// Whether the session may have resumed from an older state than its client knows, because an
    /// operator has discarded the newer ones.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.recovery_epoch > 0
    }

    /// Leaves its shared subscriptions on this node, so that the other members get their messages.
    pub fn leave_shared_subscriptions(&self) {
        for KeyedSubscription {
            subscription_key,
            subscription,
        } in &self.subscriptions
        {
            if let Some(membership) = &subscription.membership {
                self.agent
                    .fanout
                    .shares
                    .leave(&membership.share, *subscription_key);
            }
        }
        // Dropping a lease returns its message.
        while self.inbox.take_leased().is_some() {}
    }

    /// Whether a message or a save waits for free disk space.
    #[must_use]
    pub fn is_waiting_for_disk(&self) -> bool {
        self.write_flow.is_blocked()
    }

    /// Ready once the connection has to end. Polling also registers the task that new messages
    /// wake.
    pub fn poll_eviction(&self, context: &Context<'_>) -> Poll<Eviction> {
        self.inbox.poll_eviction(context)
    }

    /// Whether its subscriptions have changed since the last save began.
    #[must_use]
    pub fn has_unsaved_subscriptions(&self) -> bool {
        self.has_unsaved_subscriptions
    }

    /// Stores the session. This adds the cursors to the connection's part. One save is under way at
    /// a time.
    ///
    /// After a failure, the connection has to end. [`Kind::NotHeld`] says that another connection
    /// has the session.
    pub fn save(&mut self, progress: Progress) -> impl Future<Output = Result<()>> + Send + use<> {
        let agent = self.agent.clone();
        let flow = self.write_flow.clone();
        let save = self.snapshot(Some(progress));
        async move {
            agent
                .charge_quota_and_wait(QuotaKind::Produce, size_of(&save))
                .await;
            let request = Request::Save(agent.client_id().clone(), save);
            let reply = agent
                .fanout
                .shard_client
                .call_with_backpressure(&flow, agent.client_id(), request)
                .await?;
            Kind::TooLarge.ensure(
                !matches!(reply, Reply::Full),
                "The user has its share of the subscriptions.",
            )?;
            Kind::NotHeld.ensure(
                matches!(reply, Reply::Done),
                "The connection has lost its session.",
            )
        }
    }

    /// Detaches the connection from the session. That is stored in the background, however long it
    /// takes.
    pub fn release(mut self, progress: Progress, release: Release) {
        // A save with the subscriptions may have failed.
        self.has_unsaved_subscriptions = release.expiry_seconds > 0;
        self.final_progress = Some(Box::new(progress));
        self.release = release;
    }

    pub(crate) fn shard_client(&self) -> &Arc<ShardClient> {
        &self.agent.fanout.shard_client
    }

    /// The subscription keys and filters of the subscriptions that are not shared.
    pub(crate) fn filters(&self) -> impl Iterator<Item = (u64, &str)> {
        self.subscriptions
            .iter()
            .filter(|entry| entry.subscription.membership.is_none())
            .map(|entry| (entry.subscription_key, &*entry.subscription.filter))
    }

    /// Invalidates the offsets of sent messages that a log truncation has removed, so that no new
    /// record is retransmitted in their place. Call this before each further message joins them.
    pub fn invalidate_truncated<'a>(&mut self, sent: impl Iterator<Item = &'a mut SentMessage>) {
        if !self.truncations.is_empty() {
            for sent in sent {
                self.invalidate_if_truncated(sent);
            }
            self.truncations = PartitionOffsets::new();
        }
    }

    /// Sets the log offset of a sent message to -1 if a log truncation has removed its record. A
    /// retransmission then skips it, instead of reading the new record at that offset.
    fn invalidate_if_truncated(&self, sent: &mut SentMessage) {
        if let Source::Record(partition, offset) | Source::Retained(_, partition, offset) =
            &mut sent.source
            && self
                .truncations
                .iter()
                .any(|(truncated, end)| *truncated == *partition && *end <= *offset)
        {
            *offset = -1;
        }
    }

    /// Whether a subscription that is not shared can match names with this prefix.
    pub(crate) fn can_match_prefix(&self, prefix: &str) -> bool {
        self.filters()
            .any(|(_, filter)| names::overlaps_prefix(filter, prefix))
    }

    pub(crate) fn subscription(&self, subscription_key: u64) -> Option<&Subscription> {
        find_subscription(&self.subscriptions, subscription_key)
    }

    /// Builds the next save request. It has the subscriptions only if they have changed, and the
    /// progress only if the session is persistent.
    fn snapshot(&mut self, progress: Option<Progress>) -> Box<Save> {
        let progress = progress.map(|progress| self.add_cursors(progress));
        // The subscriptions are about to be written, so first drop the start offsets that they no
        // longer need.
        if self.has_unsaved_subscriptions
            && let Some(progress) = &progress
        {
            self.forget_reached_starts(&progress.cursors);
        }

        let progress = if self.release.expiry_seconds > 0 {
            progress
        } else {
            None
        };
        let subscriptions = std::mem::take(&mut self.has_unsaved_subscriptions).then(|| {
            self.subscriptions
                .iter()
                .map(|entry| self.to_stored(entry))
                .collect()
        });
        self.save_count += 1;
        Box::new(Save {
            token: self.token,
            number: self.save_count,
            subscriptions,
            progress,
        })
    }

    /// A subscription as it is stored for the next connection.
    ///
    /// An open transaction can delay records that are older than the subscription, so that they
    /// arrive after it began. The stored start offsets (`since`) are moved past those records, so
    /// that the next connection does not deliver them.
    fn to_stored(
        &self,
        KeyedSubscription {
            subscription_key,
            subscription,
        }: &KeyedSubscription,
    ) -> Subscription {
        let mut stored = subscription.clone();
        for held_back in self
            .pre_subscription_records
            .iter()
            .filter(|held_back| held_back.subscription_key == *subscription_key)
        {
            stored
                .since
                .retain(|(partition, _)| *partition != held_back.partition);
            stored.since.push((held_back.partition, held_back.end));
            stored.since.sort_unstable();
        }
        stored
    }

    /// The retained messages that the next connection still has to send, as a filter and the last
    /// MQTT topic sent.
    ///
    /// Some retained messages may be in records from before a subscription that an open transaction
    /// still delays. The next connection skips those records. So such a subscription gets all its
    /// retained messages again.
    fn pending_retained(&self) -> Vec<PendingRetained> {
        let mut pending_by_key = BTreeMap::new();
        for RetainedCursor {
            subscription_key,
            pending,
            ..
        } in self
            .catch_up
            .iter()
            .flat_map(|catch_up| &catch_up.pending_retained)
        {
            pending_by_key
                .entry(*subscription_key)
                .or_insert_with(|| pending.clone());
        }
        for held_back in self
            .pre_subscription_records
            .iter()
            .filter(|held_back| held_back.sends_retained)
        {
            if let Some(subscription) = self.subscription(held_back.subscription_key) {
                let filter = subscription.filter.clone();
                pending_by_key.insert(
                    held_back.subscription_key,
                    PendingRetained {
                        filter,
                        after: String::new(),
                    },
                );
            }
        }
        pending_by_key.into_values().collect()
    }

    /// Completes the connection's progress with the session's next offset in each partition, their
    /// leader epochs, and the retained messages that are not sent yet.
    fn add_cursors(&mut self, mut progress: Progress) -> Progress {
        let leader_epochs = self.leader_epochs();
        let mut cursors = self
            .agent
            .fanout
            .positions(|prefix| self.can_match_prefix(prefix));

        self.apply_truncations();
        for sent in &mut progress.sent {
            self.invalidate_if_truncated(sent);
        }

        self.inbox.apply_cursors(&mut cursors);
        cursors.extend(self.current_chunk.as_ref().and_then(CurrentChunk::cursor));
        // Forget the records from before a subscription that the cursor has passed.
        self.pre_subscription_records.retain(|held_back| {
            cursors
                .get(&held_back.partition)
                .is_none_or(|cursor| *cursor < held_back.end)
        });
        let pending_retained = self.pending_retained();
        Progress {
            cursors: cursors.into_iter().collect(),
            pending_retained,
            epochs: leader_epochs,
            ..progress
        }
    }

    /// Drops the start offsets of subscriptions that the cursors have reached, because they exclude
    /// nothing any more.
    fn forget_reached_starts(&mut self, cursors: &PartitionOffsets) {
        for KeyedSubscription { subscription, .. } in &mut self.subscriptions {
            subscription
                .since
                .retain(|(partition, start)| partition_value(cursors, *partition) < Some(*start));
            subscription.since.shrink_to_fit();
        }
        if let Some(index) = &mut self.subscription_index {
            index.recount_bytes(&self.subscriptions);
        }
    }
}

/// Estimates the bytes of a session's save request, for the produce quota. Its QoS 2 batches are
/// left out, because they are charged when they are appended.
fn size_of(
    Save {
        subscriptions,
        progress,
        ..
    }: &Save,
) -> usize {
    let filters = subscriptions
        .iter()
        .flatten()
        .map(|subscription| subscription.filter.len() + size_of_val(&*subscription.since));
    let progress = progress
        .iter()
        .map(|progress| size_of_val(&*progress.cursors) + size_of_val(&*progress.received));
    filters.chain(progress).sum()
}

impl Drop for Session {
    /// Unregisters the subscriptions from this node, and releases the session at its shard in the
    /// background.
    fn drop(&mut self) {
        let progress = self.final_progress.take();
        let release = self.release;
        let save = self.snapshot(progress.map(|progress| *progress));

        let fanout = &self.agent.fanout;
        fanout.remove_subscriptions(self.filters());
        self.leave_shared_subscriptions();
        self.inbox.clear();

        let shard_client = fanout.shard_client.clone();
        let client = self.agent.client_id().clone();
        let token = self.token;
        fanout.shard_client.spawn(async move {
            // Retry until it is stored. Otherwise the session would stay held, and its will unsent,
            // as long as this node lives.
            let request = Request::Release(client.clone(), save, release);
            while shard_client
                .call(&client, request.clone())
                .await
                .is_err_and(|error| !error.is(Kind::NoTopic))
            {
                sleep(RETRY_BACKOFF).await;
            }
            shard_client.inboxes.remove(token);
        });
    }
}
