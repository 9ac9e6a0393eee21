//! Stores what a client publishes. All queued requests form one request batch, and are acknowledged
//! in order.
//!
//! For a persistent session, a request batch with QoS 2 is first saved as the session's outbox. If
//! the node then dies, the cluster appends the outbox again, and the partitions discard the
//! duplicates.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::config::BrokerConfig;
use futures_util::FutureExt;
use gateway::Kind;

use super::intake::{Outcome, PendingAck, QueuedRequest, Request, RequestBatch};
use super::{BlockingRequest, ClientConnection, CloseReason};
use crate::agent::MqttAgent;
use crate::codec::encode;
use crate::codec::packets::{Ack, Fault, Publish, Reason, Version};
use crate::machine::Message;
use crate::metrics::{Dropped, PUBLISHED};
use crate::session::publishing::{BatchIndexes, RecordBatcher};
use crate::special::drops_denied_silently;

/// Tells a duplicate from a new message with the same packet id. A client that has lost its state
/// reuses ids without releasing them.
fn checksum(message: &Message) -> u32 {
    records::crc::crc32c_parts(&[message.name.as_bytes(), &[0], &message.payload])
}

/// Whether the client can be sent this acknowledgement. Versions before 5 have no negative
/// acknowledgement, and a message that is not stored is never acknowledged.
fn can_acknowledge(version: Version, kind: Ack, reason: Reason) -> bool {
    version == Version::V5 || kind == Ack::PubComp || !reason.is_failure()
}

/// Collects the requests of one request batch.
struct RequestBatchBuilder<'a> {
    agent: &'a MqttAgent,
    config: &'a BrokerConfig,
    version: Version,
    /// See [`super::intake::RequestQueue::unreleased`].
    unreleased: &'a mut BTreeMap<u16, u32>,
    /// See [`super::intake::RequestQueue::has_retained_space`].
    has_retained_space: &'a mut Option<bool>,
    record_batcher: RecordBatcher<'a>,
    request_batch: Box<RequestBatch>,
    has_qos_2: bool,
}

/// Why a request cannot join a request batch.
enum Deferred {
    /// The request waits for the next request batch.
    NextBatch,
    /// This has to run first.
    Needs(BlockingRequest),
}

impl RequestBatchBuilder<'_> {
    /// Adds a request to the request batch, and returns the acknowledgement that it will get.
    fn add_request(&mut self, request: &Request) -> Result<PendingAck, Deferred> {
        match *request {
            Request::Subscribe(..) | Request::Unsubscribe(..) => Err(Deferred::NextBatch),
            Request::PubRel(packet_id) => {
                // The released message may be in this request batch, which can still fail.
                if self.has_qos_2
                    && self
                        .request_batch
                        .acks
                        .iter()
                        .any(|ack| ack.is_pubrec_for(packet_id))
                {
                    return Err(Deferred::NextBatch);
                }
                let reason = match self.unreleased.remove(&packet_id) {
                    Some(_) => Reason::SUCCESS,
                    None => Reason::PACKET_IDENTIFIER_NOT_FOUND,
                };
                Ok(PendingAck {
                    kind: Some(Ack::PubComp),
                    packet_id,
                    outcome: Outcome::Decided(reason),
                })
            }
            Request::Publish(packet_id, ref message) => {
                let outcome = self.add_message(packet_id, message)?;
                let kind = match message.qos {
                    0 => None,
                    1 => Some(Ack::PubAck),
                    _ => Some(Ack::PubRec),
                };
                Ok(PendingAck {
                    kind,
                    packet_id,
                    outcome,
                })
            }
        }
    }

    /// Adds a message to the record batches, unless it is a QoS 2 duplicate or is rejected.
    fn add_message(&mut self, packet_id: u16, message: &Message) -> Result<Outcome, Deferred> {
        let checksum = (message.qos == 2).then(|| checksum(message));
        let is_duplicate =
            checksum.is_some() && self.unreleased.get(&packet_id) == checksum.as_ref();
        if is_duplicate {
            // The original may be in this request batch, which can still fail.
            return if self.has_qos_2 {
                Err(Deferred::NextBatch)
            } else {
                Ok(Outcome::Decided(Reason::SUCCESS))
            };
        }

        let qos_2_id = checksum.map(|_| packet_id);
        let authorization = self
            .agent
            .authorize_publish(&self.config.mqtt, &message.name);
        if authorization.is_ok() && !self.may_retain(message)? {
            Dropped::Refused
                .count_with_detail("The retained messages have reached mqtt.max.retained.bytes.");
            return Ok(Outcome::Decided(Reason::QUOTA_EXCEEDED));
        }
        match authorization.and_then(|()| self.record_batcher.add(message, qos_2_id)) {
            Ok(Some(batch_indexes)) => {
                if let Some(checksum) = checksum {
                    self.unreleased.insert(packet_id, checksum);
                    self.has_qos_2 = true;
                }
                Ok(Outcome::AwaitsAppend(batch_indexes))
            }
            Ok(None) => Err(Deferred::NextBatch),
            Err(error) if error.is(Kind::Denied) => {
                Dropped::Denied.count();
                // Versions before 5 can reject a message only by closing the connection.
                let is_dropped = self.version != Version::V5
                    && drops_denied_silently(&self.config.mqtt, &message.name);
                let reason = if is_dropped {
                    Reason::SUCCESS
                } else {
                    Reason::NOT_AUTHORIZED
                };
                Ok(Outcome::Decided(reason))
            }
            Err(error) if error.is(Kind::TooLarge) => {
                Dropped::Refused.count_with_detail(&error.message);
                Ok(Outcome::Decided(Reason::QUOTA_EXCEEDED))
            }
            Err(error) if error.is(Kind::Invalid) => {
                Dropped::Refused.count_with_detail(&error.message);
                Ok(Outcome::Decided(Reason::TOPIC_NAME_INVALID))
            }
            Err(_) if self.request_batch.acks.is_empty() => Err(Deferred::Needs(
                BlockingRequest::CreateTopicFor(message.name.clone()),
            )),
            Err(_) => Err(Deferred::NextBatch),
        }
    }

    /// Whether the limit on the total size of retained messages has space for `message`. A message
    /// that retains nothing always passes.
    ///
    /// The node first uses its allowance: bytes that the MQTT topic's shard has granted in advance.
    /// If that is too small, the message is deferred until the shard has reserved space. That
    /// reservation can run only before the first request of a batch.
    fn may_retain(&mut self, message: &Message) -> Result<bool, Deferred> {
        if !message.is_retained || message.payload.is_empty() {
            return Ok(true);
        }
        // This is the result of the reservation for which this message was deferred.
        if let Some(has_space) = self.has_retained_space.take() {
            return Ok(has_space);
        }

        let name =
            crate::special::split_delay(&message.name).map_or(&*message.name, |(_, name)| name);
        let topic = &self.config.mqtt.rule_for(name).topic;
        let bytes =
            crate::machine::retained_bytes(name, message, self.record_batcher.client_id(), topic);
        if self.agent.use_retained_allowance(name, bytes) {
            Ok(true)
        } else if self.request_batch.acks.is_empty() {
            Err(Deferred::Needs(BlockingRequest::ReserveRetainedSpace(
                name.to_owned(),
                bytes,
            )))
        } else {
            Err(Deferred::NextBatch)
        }
    }
}

/// Whether this is a rejection that the client's MQTT version cannot express, so that the
/// connection has to close instead.
fn ends_connection(version: Version, ack: &PendingAck) -> bool {
    match (ack.kind, &ack.outcome) {
        (Some(kind), Outcome::Decided(reason)) => !can_acknowledge(version, kind, *reason),
        _ => false,
    }
}

impl ClientConnection {
    /// Queues a PUBLISH of `bytes` bytes for the next request batch.
    pub(super) fn queue_publish(&mut self, publish: Publish, bytes: usize) -> Result<(), Fault> {
        let Publish {
            mut message,
            packet_id,
            is_dup,
            alias,
            message_expiry_seconds,
        } = publish;
        // An unclean recovery of the session may have lost the PUBREL that freed this packet id. So
        // its first use without the DUP flag is a new message, even with the same content.
        if message.qos == 2 && self.request_queue.recovered_ids.remove(&packet_id) && !is_dup {
            self.request_queue.unreleased.remove(&packet_id);
        }
        if let Some(alias) = alias {
            self.request_queue.resolve_alias(alias, &mut message.name)?;
        }

        let clock = &self.session.agent().gateway().env().clock;
        message.expires_ms =
            message_expiry_seconds.map(|seconds| clock.latest_ms() + 1_000 * i64::from(seconds));

        // The decoded topic name and user properties take memory besides the packet.
        let user_property_bytes = message
            .properties
            .as_ref()
            .map_or(0, |properties| size_of_val(&*properties.user));
        let bytes = bytes + message.name.len() + user_property_bytes;
        self.request_queue
            .push(Request::Publish(packet_id, message), bytes);
        Ok(())
    }

    /// Processes the queued requests until one has to wait. Returns a request that the caller has
    /// to await, if there is one.
    pub(super) fn poll_requests(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<Option<BlockingRequest>, CloseReason> {
        loop {
            if let Some(request_batch) = &mut self.request_queue.active_batch {
                // With QoS 2, the session has to be saved before the append begins.
                if self.session_saves.last_completed < request_batch.required_save {
                    return Ok(None);
                }
                let outcomes = match &mut request_batch.append {
                    Some(append) => append.poll_unpin(context),
                    None => Poll::Ready(Vec::new()),
                };
                match outcomes {
                    Poll::Ready(outcomes) => self.finish_request_batch(outcomes)?,
                    // Subscription changes overtake messages that wait for disk space.
                    Poll::Pending if self.session.is_waiting_for_disk() => {}
                    Poll::Pending => return Ok(None),
                }
            }

            match self.request_queue.take_subscription_change() {
                Some(Request::Subscribe(id, requests)) => {
                    return Ok(Some(BlockingRequest::Subscribe { id, requests }));
                }
                Some(Request::Unsubscribe(id, filters)) => {
                    self.unsubscribe(id, &filters);
                    continue;
                }
                _ => {}
            }

            if self.request_queue.active_batch.is_some() {
                return Ok(None);
            }
            if self.request_queue.waiting.is_empty() {
                // Frees the capacity, so that an idle connection stays small.
                self.request_queue.waiting = VecDeque::new();
                return Ok(None);
            }
            if let Some(blocking) = self.begin_request_batch()? {
                return Ok(Some(blocking));
            }
        }
    }

    /// Begins a request batch with at least one waiting request, or returns the blocking request
    /// that has to run first.
    fn begin_request_batch(&mut self) -> Result<Option<BlockingRequest>, CloseReason> {
        let agent = self.session.agent();
        let config = agent.gateway().config();
        let mut builder = RequestBatchBuilder {
            agent,
            config: &config,
            version: self.negotiated.version,
            unreleased: &mut self.request_queue.unreleased,
            has_retained_space: &mut self.request_queue.has_retained_space,
            record_batcher: self.session.record_batcher(),
            request_batch: Box::default(),
            has_qos_2: false,
        };

        while let Some(QueuedRequest { request, bytes }) = self.request_queue.waiting.front() {
            let ack = match builder.add_request(request) {
                Ok(ack) => ack,
                Err(Deferred::NextBatch) => break,
                Err(Deferred::Needs(request)) => return Ok(Some(request)),
            };

            let is_last = ends_connection(self.negotiated.version, &ack);
            builder.request_batch.bytes += bytes;
            builder.request_batch.acks.push(ack);
            self.request_queue.waiting.pop_front();

            // The client repeats all that follows after it has reconnected, so none of that may be
            // stored.
            if is_last {
                break;
            }
        }

        let RequestBatchBuilder {
            record_batcher: packer,
            mut request_batch,
            has_qos_2,
            ..
        } = builder;
        // A persistent session first saves its QoS 2 batches as its outbox, so that the cluster can
        // append them again if this node dies.
        let is_persistent = self.session_saves.is_persistent;
        let is_outbox = has_qos_2 && is_persistent;
        let packed_batches =
            packer.finish(is_outbox.then_some((&self.session, self.request_queue.outbox_count)))?;
        if is_outbox {
            request_batch.outbox = packed_batches.clone();
            self.request_queue.outbox_count += 1;
        }

        // A freed packet id also has to be stored before its PUBCOMP is sent.
        if is_outbox
            || (is_persistent
                && request_batch
                    .acks
                    .iter()
                    .any(PendingAck::releases_packet_id))
        {
            request_batch.required_save = self.session_saves.request();
        }
        if !packed_batches.is_empty() {
            request_batch.append = Some(self.session.append(packed_batches, is_outbox).boxed());
        }
        self.request_queue.active_batch = Some(request_batch);
        Ok(None)
    }

    /// Acknowledges the requests of the active request batch. `outcomes` has the result of
    /// appending each of its record batches.
    fn finish_request_batch(
        &mut self,
        outcomes: Vec<gateway::Result<()>>,
    ) -> Result<(), CloseReason> {
        let reason_of = |outcome: gateway::Result<()>| match outcome {
            Ok(()) => Ok(Reason::SUCCESS),
            Err(error) if matches!(error.kind, Kind::TooLarge | Kind::Invalid | Kind::BadTime) => {
                error.record_if_limit_exceeded("mqtt");
                Ok(Reason::IMPLEMENTATION_SPECIFIC_ERROR)
            }
            // The messages may be stored or not. The request batch stays, so that the session keeps
            // its outbox.
            Err(error) => Err(error),
        };

        let reasons: Vec<_> = outcomes
            .into_iter()
            .map(reason_of)
            .collect::<Result<_, _>>()?;
        let Some(request_batch) = self.request_queue.active_batch.take() else {
            return Ok(());
        };
        self.request_queue.bytes -= request_batch.bytes;
        if !request_batch.outbox.is_empty() {
            self.save_soon();
        }

        let mut stored_count = 0;
        let mut can_acknowledge_all = true;
        for PendingAck {
            kind,
            packet_id,
            outcome,
        } in request_batch.acks
        {
            let reason = match outcome {
                Outcome::Decided(reason) => reason,
                Outcome::AwaitsAppend(BatchIndexes { primary, copies }) => {
                    let batch_indexes = std::iter::once(&primary).chain(&copies);
                    if let Some(failure) = batch_indexes
                        .map(|index| reasons[*index])
                        .find(|reason| reason.is_failure())
                    {
                        self.handle_rejected_publish(kind, packet_id);
                        failure
                    } else {
                        stored_count += 1;
                        Reason::SUCCESS
                    }
                }
            };

            let Some(kind) = kind else { continue };
            // Stored messages after a rejected one are still acknowledged, or each reconnect would
            // store them again.
            if can_acknowledge(self.negotiated.version, kind, reason) {
                encode::ack(
                    self.output.tail(),
                    self.negotiated.version,
                    kind,
                    packet_id,
                    reason,
                );
            } else {
                can_acknowledge_all = false;
            }
        }

        PUBLISHED.fetch_add(stored_count, Relaxed);
        Ok(Reason::NOT_AUTHORIZED.ensure(can_acknowledge_all, "a message is refused")?)
    }

    /// Counts a message that its topic has rejected.
    ///
    /// With QoS 2 (a PUBREC), the client may reuse the packet id after the rejection. So this frees
    /// the id, and a persistent session stores that before the PUBREC is sent.
    fn handle_rejected_publish(&mut self, kind: Option<Ack>, packet_id: u16) {
        Dropped::Refused.count();
        if kind != Some(Ack::PubRec) {
            return;
        }

        let was_in_use = self.request_queue.unreleased.remove(&packet_id).is_some();
        if was_in_use && self.session_saves.is_persistent {
            self.hold_output_until_saved();
        }
    }
}
