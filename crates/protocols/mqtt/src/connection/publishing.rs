//! Stores what a client publishes, in rounds: all messages that wait go together, and are answered in order.
//!
//! For a session that outlives its connection, a round with QoS 2 is first saved as the session's outbox. If the node
//! then dies, the cluster appends the outbox again, and the partitions recognize what they have.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use gateway::Kind;

use super::intake::{Answer, Intake, Outcome, Request, Round};
use super::{Client, End, Errand};
use crate::codec::encode;
use crate::codec::packets::{Ack, Fault, Publish, Reason, Version};
use crate::machine::Message;
use crate::metrics::{Dropped, PUBLISHED};
use crate::session::publishing::Places;
use crate::special::is_silent;

/// A client that has lost its own state uses an id again without releasing it. Its new message is no repetition.
fn checksum(message: &Message) -> u32 {
    records::crc::crc32c_parts(&[message.name.as_bytes(), &[0], &message.payload])
}

/// Older versions cannot refuse a message, and what is not stored is never acknowledged.
fn can_answer(version: Version, kind: Ack, reason: Reason) -> bool {
    version == Version::V5 || kind == Ack::Completed || !reason.is_failure()
}

impl Client {
    pub(super) fn take_publish(&mut self, publish: Publish, bytes: usize) -> Result<(), Fault> {
        let Publish { mut message, id, is_repeated, alias, lifetime_seconds } = publish;
        // The release of this id may be among what a recovery gave up. The same content again is then a new message.
        if message.qos == 2 && self.intake.doubted.remove(&id) && !is_repeated {
            self.intake.received.remove(&id);
        }
        if let Some(alias) = alias {
            self.intake.resolve_alias(alias, &mut message.name)?;
        }

        let clock = &self.session.agent().gateway().env().clock;
        message.expires_ms = lifetime_seconds.map(|it| clock.latest_ms() + 1_000 * i64::from(it));
        let user = message.properties.as_ref().map_or(0, |it| size_of_val(&*it.user));
        let bytes = bytes + message.name.len() + user;
        self.intake.push(Request::Publish(id, message), bytes);
        Ok(())
    }

    /// Works on the requests until one has to wait.
    pub(super) fn poll_intake(&mut self, context: &mut Context<'_>) -> Result<Option<Errand>, End> {
        loop {
            if let Some(round) = &mut self.intake.round {
                let outcomes = match round.append.as_mut() {
                    _ if self.saving.done < round.after => return Ok(None),
                    Some(append) => append.poll_unpin(context),
                    None => Poll::Ready(Vec::new()),
                };
                match outcomes {
                    Poll::Ready(outcomes) => self.end_round(outcomes)?,
                    Poll::Pending if self.session.is_held() => {}
                    Poll::Pending => return Ok(None),
                }
            }

            // Subscriptions overtake messages that wait for room on a disk.
            let Intake { waiting, round, .. } = &mut self.intake;
            let is_other = |it: &(Request, usize)| {
                matches!(it.0, Request::Subscribe(..) | Request::Unsubscribe(..))
            };
            let at = waiting
                .iter()
                .take(if round.is_some() { usize::MAX } else { 1 })
                .position(is_other);
            let (request, bytes) = at.and_then(|it| waiting.remove(it)).unzip();
            self.intake.bytes -= bytes.unwrap_or(0);

            match request {
                Some(Request::Subscribe(id, wishes)) => {
                    return Ok(Some(Errand::Subscribe(id, wishes)));
                }
                Some(Request::Unsubscribe(id, filters)) => self.unsubscribe(id, &filters),
                _ if self.intake.round.is_some() => return Ok(None),
                _ if self.intake.waiting.is_empty() => {
                    self.intake.waiting = VecDeque::new();
                    return Ok(None);
                }
                _ if let Some(errand) = self.begin_round()? => return Ok(Some(errand)),
                _ => {}
            }
        }
    }

    /// Begins a round with at least one request, or returns what has to be done first.
    fn begin_round(&mut self) -> Result<Option<Errand>, End> {
        let agent = self.session.agent();
        let intake = &mut self.intake;
        let config = agent.gateway().config();
        let mut packer = self.session.packer();
        let mut round = Box::<Round>::default();
        let mut has_qos_2 = false;
        while let Some((request, bytes)) = intake.waiting.front() {
            let answer = match request {
                Request::Subscribe(..) | Request::Unsubscribe(..) => break,
                // Its message may be in this round, which can still fail.
                Request::Release(_)
                    if has_qos_2 && round.answers.iter().any(|it| it.awaits(request)) =>
                {
                    break;
                }
                Request::Release(id) => {
                    let reason = intake
                        .received
                        .remove(id)
                        .map_or(Reason::PACKET_IDENTIFIER_NOT_FOUND, |_| Reason::SUCCESS);
                    Answer { kind: Some(Ack::Completed), id: *id, outcome: Outcome::Known(reason) }
                }
                Request::Publish(id, message) => {
                    let checksum = (message.qos == 2).then(|| checksum(message));
                    let outcome =
                        match checksum.is_some() && intake.received.get(id) == checksum.as_ref() {
                            true if has_qos_2 => break,
                            true => Outcome::Known(Reason::SUCCESS),
                            false => match agent
                                .require_publishing(&config.mqtt, &message.name)
                                .and_then(|()| packer.add(message, checksum.map(|_| *id)))
                            {
                                Ok(Some(places)) => {
                                    intake.received.extend(checksum.map(|it| (*id, it)));
                                    has_qos_2 |= checksum.is_some();
                                    Outcome::Of(places)
                                }
                                Err(error) if error.is(Kind::Denied) => {
                                    Dropped::Denied.count();
                                    // Older versions have no answer but the end of the connection.
                                    let is_dropped = self.terms.version != Version::V5
                                        && is_silent(&config.mqtt, &message.name);
                                    Outcome::Known(if is_dropped {
                                        Reason::SUCCESS
                                    } else {
                                        Reason::NOT_AUTHORIZED
                                    })
                                }
                                Err(error) if error.is(Kind::TooLarge) => {
                                    Dropped::Refused.count_named(&error.message);
                                    Outcome::Known(Reason::QUOTA_EXCEEDED)
                                }
                                Err(error) if error.is(Kind::Invalid) => {
                                    Dropped::Refused.count_named(&error.message);
                                    Outcome::Known(Reason::TOPIC_NAME_INVALID)
                                }
                                Err(_) if round.answers.is_empty() => {
                                    return Ok(Some(Errand::CreateTopicFor(message.name.clone())));
                                }
                                Ok(None) | Err(_) => break,
                            },
                        };
                    Answer {
                        kind: [None, Some(Ack::Accepted), Some(Ack::Received)]
                            [usize::from(message.qos)],
                        id: *id,
                        outcome,
                    }
                }
            };

            let is_fatal = matches!(answer.outcome, Outcome::Known(reason) if answer.kind.is_some_and(|kind| !can_answer(self.terms.version, kind, reason)));
            round.bytes += bytes;
            round.answers.push(answer);
            intake.waiting.pop_front();

            // The client repeats all that follows after it has reconnected, so none of that may be stored.
            if is_fatal {
                break;
            }
        }

        let is_outbox = has_qos_2 && self.saving.is_lasting;
        let parcels = packer.finish(is_outbox.then_some((&self.session, intake.outboxes)))?;
        if is_outbox {
            round.outbox = parcels.clone();
            intake.outboxes += 1;
        }
        if is_outbox || (self.saving.is_lasting && round.answers.iter().any(Answer::has_released)) {
            round.after = self.saving.want();
        }
        if !parcels.is_empty() {
            round.append = Some(self.session.append(parcels, is_outbox).boxed());
        }

        intake.round = Some(round);
        Ok(None)
    }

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
                Outcome::Of(Places(own, copies)) => {
                    let failure = [own]
                        .iter()
                        .chain(&copies)
                        .map(|it| reasons[*it])
                        .find(|it| it.is_failure());
                    stored += u64::from(failure.is_none());

                    if failure.is_some() {
                        Dropped::Refused.count();
                        if kind == Some(Ack::Received)
                            && self.intake.received.remove(&id).is_some()
                            && self.saving.is_lasting
                        {
                            self.hold_output();
                        }
                    }
                    failure.unwrap_or(Reason::SUCCESS)
                }
            };
            let Some(kind) = kind else { continue };
            // Stored messages behind a refused one get their answers, or each reconnect would store them again.
            match can_answer(self.terms.version, kind, reason) {
                true => encode::ack(self.output.tail(), self.terms.version, (kind, id, reason)),
                false => is_answerable = false,
            }
        }

        PUBLISHED.fetch_add(stored, Relaxed);
        Ok(Reason::NOT_AUTHORIZED.unless(is_answerable, "a message is refused")?)
    }
}
