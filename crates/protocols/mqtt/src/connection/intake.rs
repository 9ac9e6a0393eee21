//! What a client has published, from its arrival until its answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::future::BoxFuture;

use crate::codec::packets::{Ack, Fault, Reason};
use crate::limits::{ALIASES_MAX, INTAKE_BYTES_MAX};
use crate::machine::{Message, Parcel, Progress};
use crate::metrics::Dropped;
use crate::session::publishing::Places;
use crate::session::subscribing::Wish;

/// The requests of a client that are not answered yet.
#[derive(Default)]
pub(super) struct Intake {
    /// With the memory of each.
    pub(super) waiting: VecDeque<(Request, usize)>,
    pub(super) round: Option<Box<Round>>,
    /// The memory of both.
    pub bytes: usize,
    /// The checksums of the QoS 2 messages that are not released, by packet id.
    pub(super) received: BTreeMap<u16, u32>,
    /// Those ids that a recovered session has begun with, until the client uses them.
    pub(super) doubted: BTreeSet<u16>,
    pub(super) outboxes: u64,
    aliases: Vec<String>,
}

pub(super) enum Request {
    Publish(u16, Message),
    Release(u16),
    Subscribe(u16, Vec<Option<Wish>>),
    Unsubscribe(u16, Vec<String>),
}

#[derive(Default)]
pub(super) struct Round {
    pub(super) answers: Vec<Answer>,
    pub(super) bytes: usize,
    /// The number of the save that has to come first.
    pub(super) after: u64,
    pub(super) outbox: Vec<Parcel>,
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
    /// That of the parcels in these places.
    Of(Places),
}

impl Intake {
    pub(super) fn new(received: Vec<(u16, u32)>, outboxes: u64, is_recovered: bool) -> Intake {
        let doubted = received.iter().map(|it| it.0).filter(|_| is_recovered).collect();
        Intake { received: received.into_iter().collect(), doubted, outboxes, ..Intake::default() }
    }

    pub(super) fn push(&mut self, request: Request, bytes: usize) {
        let bytes = bytes + size_of::<Request>();
        self.bytes += bytes;
        self.waiting.push_back((request, bytes));
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= INTAKE_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    pub(super) fn note(&self, progress: &mut Progress) {
        progress.received = self.received.iter().map(|it| (*it.0, *it.1)).collect();
        progress.outbox = self.round.as_ref().map(|it| it.outbox.clone()).unwrap_or_default();
        progress.outboxes = self.outboxes;
    }

    /// The client sends other messages again, but none with QoS 0.
    pub(super) fn abandon(self) {
        let waiting = self
            .waiting
            .iter()
            .filter(|it| matches!(&it.0, Request::Publish(_, it) if it.qos == 0));
        let unsure = self.round.iter().flat_map(|it| &it.answers).filter(|it| it.kind.is_none());
        (0..waiting.count() + unsure.count()).for_each(|_| Dropped::Refused.count());
    }

    pub(super) fn resolve_alias(&mut self, alias: u16, name: &mut String) -> Result<(), Fault> {
        Reason::TOPIC_ALIAS_INVALID.unless(
            (1..=ALIASES_MAX).contains(&alias),
            "the topic alias is 0 or above the maximum",
        )?;
        self.aliases.resize(self.aliases.len().max(alias.into()), String::new());

        let known = &mut self.aliases[usize::from(alias) - 1];
        if name.is_empty() {
            name.clone_from(known);
        } else {
            known.clone_from(name);
        }
        Reason::PROTOCOL_ERROR.unless(!name.is_empty(), "the topic alias has no name yet")
    }
}

impl Answer {
    pub(super) fn has_released(&self) -> bool {
        self.kind == Some(Ack::Completed) && matches!(self.outcome, Outcome::Known(Reason::SUCCESS))
    }

    pub(super) fn awaits(&self, request: &Request) -> bool {
        self.kind == Some(Ack::Received)
            && matches!(request, Request::Release(id) if *id == self.id)
    }
}
