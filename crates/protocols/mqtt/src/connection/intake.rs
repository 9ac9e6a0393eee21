//! What a client has published, from its arrival until its answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::future::BoxFuture;

use crate::codec::packets::{Ack, Fault, Reason};
use crate::limits::{ALIASES_MAX, INTAKE_BYTES_MAX};
use crate::machine::{Message, PackedBatch, Progress};
use crate::metrics::Dropped;
use crate::session::publishing::BatchIndexes;
use crate::session::subscribing::SubscriptionRequest;

/// The requests of a client that are not answered yet.
#[derive(Default)]
pub(super) struct Intake {
    pub(super) waiting: VecDeque<Queued>,
    /// The requests that are being stored.
    pub(super) round: Option<Box<Round>>,
    /// The memory of the waiting requests and of the round.
    pub bytes: usize,
    /// The checksums of the QoS 2 messages that are not released, by packet id.
    pub(super) received: BTreeMap<u16, u32>,
    /// The ids in `received` that a recovered session began with, until the client uses them again.
    pub(super) doubted: BTreeSet<u16>,
    /// Whether the shard has room for the retained message that waits first, once it has been asked.
    pub(super) has_retained_room: Option<bool>,
    /// How many outboxes the session has had.
    pub(super) outboxes: u64,
    /// The topic name of each topic alias, beginning with alias 1.
    aliases: Vec<String>,
}

/// A request that waits for its turn.
pub(super) struct Queued {
    pub(super) request: Request,
    /// The memory that the request takes.
    pub(super) bytes: usize,
}

/// A packet that takes effect in the order of arrival, with its packet id.
pub(super) enum Request {
    Publish(u16, Message),
    Release(u16),
    Subscribe(u16, Vec<Option<SubscriptionRequest>>),
    Unsubscribe(u16, Vec<String>),
}

/// Requests that are stored together, and then answered in order.
#[derive(Default)]
pub(super) struct Round {
    pub(super) answers: Vec<Answer>,
    pub(super) bytes: usize,
    /// The number of the save that has to finish before the append begins.
    pub(super) after: u64,
    pub(super) outbox: Vec<PackedBatch>,
    pub(super) append: Option<BoxFuture<'static, Vec<gateway::Result<()>>>>,
}

pub(super) struct Answer {
    /// `None` for QoS 0.
    pub(super) kind: Option<Ack>,
    pub(super) id: u16,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    Known(Reason),
    /// The outcome of appending the batches with these indexes.
    Of(BatchIndexes),
}

impl Intake {
    pub(super) fn new(received: Vec<(u16, u32)>, outboxes: u64, is_recovered: bool) -> Intake {
        let doubted = if is_recovered {
            received.iter().map(|(id, _)| *id).collect()
        } else {
            BTreeSet::new()
        };
        Intake { received: received.into_iter().collect(), doubted, outboxes, ..Intake::default() }
    }

    pub(super) fn push(&mut self, request: Request, bytes: usize) {
        let bytes = bytes + size_of::<Request>();
        self.bytes += bytes;
        self.waiting.push_back(Queued { request, bytes });
    }

    /// Takes out the next SUBSCRIBE or UNSUBSCRIBE, if it is first in the queue. While a round is under way, it may be anywhere in the
    /// queue.
    pub(super) fn take_subscription_change(&mut self) -> Option<Request> {
        let searched = if self.round.is_some() { usize::MAX } else { 1 };
        let at = self.waiting.iter().take(searched).position(|queued| {
            matches!(queued.request, Request::Subscribe(..) | Request::Unsubscribe(..))
        })?;

        let Queued { request, bytes } = self.waiting.remove(at)?;
        self.bytes -= bytes;
        Some(request)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= INTAKE_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    pub(super) fn save_to(&self, progress: &mut Progress) {
        progress.received = self.received.iter().map(|(id, checksum)| (*id, *checksum)).collect();
        progress.outbox = self.round.as_ref().map(|it| it.outbox.clone()).unwrap_or_default();
        progress.outboxes = self.outboxes;
    }

    /// Counts the unfinished messages with QoS 0 as dropped. The client sends all others again.
    pub(super) fn abandon(self) {
        let waiting = self.waiting.iter().filter(
            |queued| matches!(&queued.request, Request::Publish(_, message) if message.qos == 0),
        );
        let answers = self.round.iter().flat_map(|round| &round.answers);
        let in_round = answers.filter(|answer| answer.kind.is_none());
        for _ in 0..waiting.count() + in_round.count() {
            Dropped::Refused.count();
        }
    }

    /// Fills an empty `name` in from the topic alias, or else assigns the name to the alias.
    pub(super) fn resolve_alias(&mut self, alias: u16, name: &mut String) -> Result<(), Fault> {
        Reason::TOPIC_ALIAS_INVALID.unless(
            (1..=ALIASES_MAX).contains(&alias),
            "the topic alias is 0 or above the maximum",
        )?;
        self.aliases.resize(self.aliases.len().max(alias.into()), String::new());

        let alias_name = &mut self.aliases[usize::from(alias) - 1];
        if name.is_empty() {
            name.clone_from(alias_name);
        } else {
            alias_name.clone_from(name);
        }
        Reason::PROTOCOL_ERROR.unless(!name.is_empty(), "the topic alias has no name yet")
    }
}

impl Answer {
    /// Whether this is the PUBCOMP for a packet id that was in use.
    pub(super) fn has_released(&self) -> bool {
        self.kind == Some(Ack::Completed) && matches!(self.outcome, Outcome::Known(Reason::SUCCESS))
    }

    /// Whether this is the PUBREC for a packet id.
    pub(super) fn is_pubrec_for(&self, id: u16) -> bool {
        self.kind == Some(Ack::Received) && self.id == id
    }
}
