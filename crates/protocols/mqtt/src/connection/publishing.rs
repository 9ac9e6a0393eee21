//! Stores what a client publishes, in rounds: all messages that wait go together, and are answered in order.
//!
//! For a session that outlives its connection, a round with QoS 2 is first saved as the session's outbox. If the node
//! then dies, the cluster appends the outbox again, and the partitions recognize what they have.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::config::BrokerConfig;
use futures_util::FutureExt;
use gateway::Kind;

use super::intake::{Answer, Outcome, Queued, Request, Round};
use super::{BlockingRequest, Client, End};
use crate::agent::MqttAgent;
use crate::codec::encode;
use crate::codec::packets::{Ack, Fault, Publish, Reason, Version};
use crate::machine::Message;
use crate::metrics::{Dropped, PUBLISHED};
use crate::session::publishing::{BatchIndexes, Packer};
use crate::special::is_silent;

/// Tells a duplicate from a new message with the same packet id. A client that has lost its state reuses ids without releasing them.
fn checksum(message: &Message) -> u32 {
    records::crc::crc32c_parts(&[message.name.as_bytes(), &[0], &message.payload])
}

/// Whether the client can be sent this answer. Versions before 5 cannot refuse a message, and what is not stored is never
/// acknowledged.
fn can_answer(version: Version, kind: Ack, reason: Reason) -> bool {
    version == Version::V5 || kind == Ack::Completed || !reason.is_failure()
}

/// Collects the requests of one round.
struct RoundBuilder<'a> {
    agent: &'a MqttAgent,
    config: &'a BrokerConfig,
    version: Version,
    /// See [`super::intake::Intake::received`].
    received: &'a mut BTreeMap<u16, u32>,
    /// See [`super::intake::Intake::has_retained_room`].
    has_retained_room: &'a mut Option<bool>,
    packer: Packer<'a>,
    round: Box<Round>,
    has_qos_2: bool,
}

/// Why a request cannot join a round.
enum Deferred {
    /// The request waits for the next round.
    NextRound,
    /// This has to run first.
    Needs(BlockingRequest),
}

impl RoundBuilder<'_> {
    /// Adds a request to the round, and returns its future answer.
    fn admit(&mut self, request: &Request) -> Result<Answer, Deferred> {
        match *request {
            Request::Subscribe(..) | Request::Unsubscribe(..) => Err(Deferred::NextRound),
            Request::Release(id) => {
                // The released message may be in this round, which can still fail.
                if self.has_qos_2 && self.round.answers.iter().any(|it| it.is_pubrec_for(id)) {
                    return Err(Deferred::NextRound);
                }
                let reason = match self.received.remove(&id) {
                    Some(_) => Reason::SUCCESS,
                    None => Reason::PACKET_IDENTIFIER_NOT_FOUND,
                };
                Ok(Answer { kind: Some(Ack::Completed), id, outcome: Outcome::Known(reason) })
            }
            Request::Publish(id, ref message) => {
                let outcome = self.pack(id, message)?;
                let kind = match message.qos {
                    0 => None,
                    1 => Some(Ack::Accepted),
                    _ => Some(Ack::Received),
                };
                Ok(Answer { kind, id, outcome })
            }
        }
    }

    /// Adds a message to the batches of the round, unless it is a duplicate or is refused.
    fn pack(&mut self, id: u16, message: &Message) -> Result<Outcome, Deferred> {
        let checksum = (message.qos == 2).then(|| checksum(message));
        let is_duplicate = checksum.is_some() && self.received.get(&id) == checksum.as_ref();
        if is_duplicate {
            // The original may be in this round, which can still fail.
            return if self.has_qos_2 {
                Err(Deferred::NextRound)
            } else {
                Ok(Outcome::Known(Reason::SUCCESS))
            };
        }

        let qos_2_id = checksum.map(|_| id);
        let allowed = self.agent.require_publishing(&self.config.mqtt, &message.name);
        if allowed.is_ok() && !self.may_retain(message)? {
            Dropped::Refused
                .count_named("The retained messages have reached mqtt.max.retained.bytes.");
            return Ok(Outcome::Known(Reason::QUOTA_EXCEEDED));
        }
        match allowed.and_then(|()| self.packer.add(message, qos_2_id)) {
            Ok(Some(places)) => {
                if let Some(checksum) = checksum {
                    self.received.insert(id, checksum);
                    self.has_qos_2 = true;
                }
                Ok(Outcome::Of(places))
            }
            Ok(None) => Err(Deferred::NextRound),
            Err(error) if error.is(Kind::Denied) => {
                Dropped::Denied.count();
                // Versions before 5 have no refusal but the end of the connection.
                let is_dropped =
                    self.version != Version::V5 && is_silent(&self.config.mqtt, &message.name);
                let reason = if is_dropped { Reason::SUCCESS } else { Reason::NOT_AUTHORIZED };
                Ok(Outcome::Known(reason))
            }
            Err(error) if error.is(Kind::TooLarge) => {
                Dropped::Refused.count_named(&error.message);
                Ok(Outcome::Known(Reason::QUOTA_EXCEEDED))
            }
            Err(error) if error.is(Kind::Invalid) => {
                Dropped::Refused.count_named(&error.message);
                Ok(Outcome::Known(Reason::TOPIC_NAME_INVALID))
            }
            Err(_) if self.round.answers.is_empty() => {
                Err(Deferred::Needs(BlockingRequest::CreateTopicFor(message.name.clone())))
            }
            Err(_) => Err(Deferred::NextRound),
        }
    }

    /// Whether a message needs no room among the retained ones, or has got it.
    fn may_retain(&mut self, message: &Message) -> Result<bool, Deferred> {
        if !message.is_retained || message.payload.is_empty() {
            return Ok(true);
        }
        if let Some(has_room) = self.has_retained_room.take() {
            return Ok(has_room);
        }

        let name =
            crate::special::split_delay(&message.name).map_or(&*message.name, |(_, name)| name);
        let topic = &self.config.mqtt.rule_for(name).topic;
        let bytes = crate::machine::retained_bytes(name, message, self.packer.client_id(), topic);
        if self.agent.take_retained_room(name, bytes) {
            Ok(true)
        } else if self.round.answers.is_empty() {
            Err(Deferred::Needs(BlockingRequest::FindRetainedRoom(name.to_owned(), bytes)))
        } else {
            Err(Deferred::NextRound)
        }
    }
}

/// Whether an answer is a refusal that the client's version can only learn from the end of the connection.
fn ends_connection(version: Version, answer: &Answer) -> bool {
    match (answer.kind, &answer.outcome) {
        (Some(kind), Outcome::Known(reason)) => !can_answer(version, kind, *reason),
        _ => false,
    }
}

impl Client {
    /// Queues a PUBLISH of `bytes` bytes for the next round.
    pub(super) fn take_publish(&mut self, publish: Publish, bytes: usize) -> Result<(), Fault> {
        let Publish { mut message, id, is_repeated, alias, lifetime_seconds } = publish;
        // A recovery may have lost the PUBREL for this id. The same content again is then a new message.
        if message.qos == 2 && self.intake.doubted.remove(&id) && !is_repeated {
            self.intake.received.remove(&id);
        }
        if let Some(alias) = alias {
            self.intake.resolve_alias(alias, &mut message.name)?;
        }

        let clock = &self.session.agent().gateway().env().clock;
        message.expires_ms =
            lifetime_seconds.map(|seconds| clock.latest_ms() + 1_000 * i64::from(seconds));

        let user_property_bytes =
            message.properties.as_ref().map_or(0, |it| size_of_val(&*it.user));
        let bytes = bytes + message.name.len() + user_property_bytes;
        self.intake.push(Request::Publish(id, message), bytes);
        Ok(())
    }

    /// Works on the requests until one has to wait.
    pub(super) fn poll_intake(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<Option<BlockingRequest>, End> {
        loop {
            if let Some(round) = &mut self.intake.round {
                if self.saving.done < round.after {
                    return Ok(None);
                }
                let outcomes = match &mut round.append {
                    Some(append) => append.poll_unpin(context),
                    None => Poll::Ready(Vec::new()),
                };
                match outcomes {
                    Poll::Ready(outcomes) => self.end_round(outcomes)?,
                    // Subscriptions overtake messages that wait for room on a disk.
                    Poll::Pending if self.session.is_held() => {}
                    Poll::Pending => return Ok(None),
                }
            }

            match self.intake.take_subscription_change() {
                Some(Request::Subscribe(id, requests)) => {
                    return Ok(Some(BlockingRequest::Subscribe { id, requests }));
                }
                Some(Request::Unsubscribe(id, filters)) => {
                    self.unsubscribe(id, &filters);
                    continue;
                }
                _ => {}
            }

            if self.intake.round.is_some() {
                return Ok(None);
            }
            if self.intake.waiting.is_empty() {
                // Frees the capacity, so that an idle connection stays small.
                self.intake.waiting = VecDeque::new();
                return Ok(None);
            }
            if let Some(blocking) = self.begin_round()? {
                return Ok(Some(blocking));
            }
        }
    }

    /// Begins a round with at least one waiting request, or returns the blocking request that has to run first.
    fn begin_round(&mut self) -> Result<Option<BlockingRequest>, End> {
        let agent = self.session.agent();
        let config = agent.gateway().config();
        let mut builder = RoundBuilder {
            agent,
            config: &config,
            version: self.negotiated.version,
            received: &mut self.intake.received,
            has_retained_room: &mut self.intake.has_retained_room,
            packer: self.session.packer(),
            round: Box::default(),
            has_qos_2: false,
        };

        while let Some(Queued { request, bytes }) = self.intake.waiting.front() {
            let answer = match builder.admit(request) {
                Ok(answer) => answer,
                Err(Deferred::NextRound) => break,
                Err(Deferred::Needs(request)) => return Ok(Some(request)),
            };

            let is_last = ends_connection(self.negotiated.version, &answer);
            builder.round.bytes += bytes;
            builder.round.answers.push(answer);
            self.intake.waiting.pop_front();

            // The client repeats all that follows after it has reconnected, so none of that may be stored.
            if is_last {
                break;
            }
        }

        let RoundBuilder { packer, mut round, has_qos_2, .. } = builder;
        let is_persistent = self.saving.is_persistent;
        let is_outbox = has_qos_2 && is_persistent;
        let parcels = packer.finish(is_outbox.then_some((&self.session, self.intake.outboxes)))?;
        if is_outbox {
            round.outbox = parcels.clone();
            self.intake.outboxes += 1;
        }

        if is_outbox || (is_persistent && round.answers.iter().any(Answer::has_released)) {
            round.after = self.saving.request();
        }
        if !parcels.is_empty() {
            round.append = Some(self.session.append(parcels, is_outbox).boxed());
        }
        self.intake.round = Some(round);
        Ok(None)
    }

    /// Answers the requests of the round. `outcomes` has the result of appending each of its batches.
    fn end_round(&mut self, outcomes: Vec<gateway::Result<()>>) -> Result<(), End> {
        let reason_of = |outcome: gateway::Result<()>| match outcome {
            Ok(()) => Ok(Reason::SUCCESS),
            Err(error) if matches!(error.kind, Kind::TooLarge | Kind::Invalid | Kind::BadTime) => {
                error.note_limit("mqtt");
                Ok(Reason::IMPLEMENTATION_SPECIFIC_ERROR)
            }
            // The messages may be stored or not. The round stays, so that the session keeps its outbox.
            Err(error) => Err(error),
        };

        let reasons: Vec<_> = outcomes.into_iter().map(reason_of).collect::<Result<_, _>>()?;
        let Some(round) = self.intake.round.take() else { return Ok(()) };
        self.intake.bytes -= round.bytes;
        if !round.outbox.is_empty() {
            self.save_soon();
        }

        let mut stored = 0;
        let mut is_answerable = true;
        for Answer { kind, id, outcome } in round.answers {
            let reason = match outcome {
                Outcome::Known(reason) => reason,
                Outcome::Of(BatchIndexes { own, copies }) => {
                    let places = std::iter::once(&own).chain(&copies);
                    if let Some(failure) = places.map(|at| reasons[*at]).find(|it| it.is_failure())
                    {
                        self.forget_refused(kind, id);
                        failure
                    } else {
                        stored += 1;
                        Reason::SUCCESS
                    }
                }
            };

            let Some(kind) = kind else { continue };
            // Stored messages behind a refused one get their answers, or each reconnect would store them again.
            if can_answer(self.negotiated.version, kind, reason) {
                encode::ack(self.output.tail(), self.negotiated.version, kind, id, reason);
            } else {
                is_answerable = false;
            }
        }

        PUBLISHED.fetch_add(stored, Relaxed);
        Ok(Reason::NOT_AUTHORIZED.unless(is_answerable, "a message is refused")?)
    }

    /// Counts a message that its topic has refused. With QoS 2, this frees its packet id before the answer leaves.
    fn forget_refused(&mut self, kind: Option<Ack>, id: u16) {
        Dropped::Refused.count();
        if kind != Some(Ack::Received) {
            return;
        }

        let was_in_use = self.intake.received.remove(&id).is_some();
        if was_in_use && self.saving.is_persistent {
            self.hold_output();
        }
    }
}
