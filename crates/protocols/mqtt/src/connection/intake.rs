//! A client's requests, from their arrival until they are acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::future::BoxFuture;

use crate::codec::packets::{Ack, Fault, Reason};
use crate::limits::{ALIASES_MAX, REQUEST_QUEUE_BYTES_MAX};
use crate::machine::{Message, PackedBatch, Progress};
use crate::metrics::Dropped;
use crate::session::publishing::BatchIndexes;
use crate::session::subscribing::SubscriptionRequest;

/// The requests of a client that are not acknowledged yet.
#[derive(Default)]
pub(super) struct RequestQueue {
    pub(super) waiting: VecDeque<QueuedRequest>,
    /// The requests that are being stored.
    pub(super) active_batch: Option<Box<RequestBatch>>,
    /// The memory of the waiting requests and of the request batch.
    pub bytes: usize,
    /// The checksums of the QoS 2 messages that are not released, by packet id.
    pub(super) unreleased: BTreeMap<u16, u32>,
    /// The ids in `received` that a recovered session began with, until the client uses them again.
    pub(super) recovered_ids: BTreeSet<u16>,
    /// Whether the shard has reserved space for the first queued retained message. `None` until it
    /// has been asked.
    pub(super) has_retained_space: Option<bool>,
    /// How many outboxes the session has had.
    pub(super) outbox_count: u64,
    /// The topic name of each topic alias, beginning with alias 1.
    aliases: Vec<String>,
}

/// A queued request.
pub(super) struct QueuedRequest {
    pub(super) request: Request,
    /// The memory that the request takes.
    pub(super) bytes: usize,
}

/// A packet that takes effect in the order of arrival, with its packet id.
pub(super) enum Request {
    Publish(u16, Message),
    PubRel(u16),
    Subscribe(u16, Vec<Option<SubscriptionRequest>>),
    Unsubscribe(u16, Vec<String>),
}

/// Requests that are stored together, and then acknowledged in order.
#[derive(Default)]
pub(super) struct RequestBatch {
    pub(super) acks: Vec<PendingAck>,
    pub(super) bytes: usize,
    /// The number of the save that has to finish before the append begins.
    pub(super) required_save: u64,
    pub(super) outbox: Vec<PackedBatch>,
    pub(super) append: Option<BoxFuture<'static, Vec<gateway::Result<()>>>>,
}

/// The acknowledgement that a request gets once its batch of requests is stored.
pub(super) struct PendingAck {
    /// `None` for QoS 0.
    pub(super) kind: Option<Ack>,
    pub(super) packet_id: u16,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    Decided(Reason),
    /// The outcome of appending the batches with these indexes.
    AwaitsAppend(BatchIndexes),
}

impl RequestQueue {
    /// Creates an empty queue from a session's stored state.
    ///
    /// `unreleased` has the packet id and the checksum of each incoming QoS 2 message that awaits
    /// its PUBREL. `outbox_count` is the number of QoS 2 batches that the session has saved.
    /// `is_recovered` says that an unclean recovery may have lost newer state, so that those packet
    /// ids may be outdated.
    pub(super) fn new(
        unreleased: Vec<(u16, u32)>,
        outbox_count: u64,
        is_recovered: bool,
    ) -> RequestQueue {
        let recovered_ids = if is_recovered {
            unreleased.iter().map(|(id, _)| *id).collect()
        } else {
            BTreeSet::new()
        };
        RequestQueue {
            unreleased: unreleased.into_iter().collect(),
            recovered_ids,
            outbox_count,
            ..RequestQueue::default()
        }
    }

    pub(super) fn push(&mut self, request: Request, bytes: usize) {
        let bytes = bytes + size_of::<Request>();
        self.bytes += bytes;
        self.waiting.push_back(QueuedRequest { request, bytes });
    }

    /// Takes the next SUBSCRIBE or UNSUBSCRIBE out of the queue. Normally it has to be first in the
    /// queue.
    ///
    /// The caller comes here during an append only if that waits for disk space. A subscription
    /// change may then overtake the queued messages.
    pub(super) fn take_subscription_change(&mut self) -> Option<Request> {
        let search_limit = if self.active_batch.is_some() {
            usize::MAX
        } else {
            1
        };
        let index = self.waiting.iter().take(search_limit).position(|queued| {
            matches!(
                queued.request,
                Request::Subscribe(..) | Request::Unsubscribe(..)
            )
        })?;

        let QueuedRequest { request, bytes } = self.waiting.remove(index)?;
        self.bytes -= bytes;
        Some(request)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= REQUEST_QUEUE_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.active_batch.is_none()
    }

    /// Copies the state of incoming QoS 2 messages into `progress`: the packet ids that await a
    /// PUBREL, and the record batches that are being appended (the outbox). The cluster appends
    /// those again if this node dies.
    pub(super) fn save_to(&self, progress: &mut Progress) {
        progress.received = self
            .unreleased
            .iter()
            .map(|(id, checksum)| (*id, *checksum))
            .collect();
        progress.outbox = self
            .active_batch
            .as_ref()
            .map(|request_batch| request_batch.outbox.clone())
            .unwrap_or_default();
        progress.outboxes = self.outbox_count;
    }

    /// Discards the queue of a closed connection, and counts its unstored QoS 0 messages as
    /// dropped. Only those have no kind of acknowledgement. The client sends all others again.
    pub(super) fn abandon(self) {
        let waiting = self.waiting.iter().filter(
            |queued| matches!(&queued.request, Request::Publish(_, message) if message.qos == 0),
        );
        let acks = self
            .active_batch
            .iter()
            .flat_map(|request_batch| &request_batch.acks);
        let being_stored = acks.filter(|ack| ack.kind.is_none());
        for _ in 0..waiting.count() + being_stored.count() {
            Dropped::Refused.count();
        }
    }

    /// Fills an empty `mqtt_topic` in from the topic alias, or else assigns the name to the alias.
    pub(super) fn resolve_alias(
        &mut self,
        alias: u16,
        mqtt_topic: &mut String,
    ) -> Result<(), Fault> {
        Reason::TOPIC_ALIAS_INVALID.ensure(
            (1..=ALIASES_MAX).contains(&alias),
            "the topic alias is 0 or above the maximum",
        )?;
        self.aliases
            .resize(self.aliases.len().max(alias.into()), String::new());

        let alias_name = &mut self.aliases[usize::from(alias) - 1];
        if mqtt_topic.is_empty() {
            mqtt_topic.clone_from(alias_name);
        } else {
            alias_name.clone_from(mqtt_topic);
        }
        Reason::PROTOCOL_ERROR.ensure(!mqtt_topic.is_empty(), "the topic alias has no name yet")
    }
}

impl PendingAck {
    /// Whether this is the PUBCOMP for a packet id that was in use.
    pub(super) fn releases_packet_id(&self) -> bool {
        self.kind == Some(Ack::PubComp) && matches!(self.outcome, Outcome::Decided(Reason::SUCCESS))
    }

    /// Whether this is the PUBREC for a packet id.
    pub(super) fn is_pubrec_for(&self, id: u16) -> bool {
        self.kind == Some(Ack::PubRec) && self.packet_id == id
    }
}
