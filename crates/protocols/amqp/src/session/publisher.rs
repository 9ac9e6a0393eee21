//! Routes the messages of one channel, and stores them in their order.
//!
//! One [`PublishBatch`] is in flight at a time, and the next collects what arrives meanwhile. So
//! the order holds through a failover.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use broker::Image;
use broker::access::{Action, QuotaKind};
use broker::activity::drops::DropDetails;
use broker::security::AccessDecision;
use broker::security::{Destination, RecordAuthor};
use broker::topology::{
    DEFAULT_HOST, Exchange, Queue, QueueArguments, QueueDeclaration, SHARED_EXCHANGE, TopologyError,
};
use fields::{Properties, TableBuilder};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::{Error, Kind, Result, WriteFlow};
use parking_lot::Mutex;
use records::Timestamp;

use super::connection::VhostConnection;
use crate::driver::dead_letters;
use crate::driver::delays::Delay;
use crate::driver::publish_batch::{
    MissCause, PublishBatch, StoreResult, parse_reply_address, route_message, routing_keys,
    validate_routing_keys,
};
use crate::driver::route_acls::RouteAclCheck;
use crate::driver::traffic::MessageEvent;
use crate::limits::{PROPERTIES_BYTES_MAX, PUBLISHER_BYTES_MAX};
use crate::message::{Message, expiration_ms};
use crate::metrics::{DropReason, PUBLISHED, QUEUE_FULL_DETAIL};

/// Publishes the messages of one channel. It gives them sequence numbers, from 1.
pub struct Publisher {
    pub(crate) connection: VhostConnection,
    pub(crate) write_flow: WriteFlow,
    last_sequence: u64,
    /// The sequence numbers of the unreported messages that have to reach a queue.
    mandatory_sequences: VecDeque<u64>,
    waiting_batches: VecDeque<WaitingBatch>,
    in_flight_batch: Option<InFlightBatch>,
    /// The sequence number of the last message whose outcome is reported.
    reported_sequence: u64,
}

/// A batch that still collects messages, or waits until the one before it is stored.
struct WaitingBatch {
    batch: PublishBatch,
    /// The sequence number for each record of the batch.
    sequences: Vec<u64>,
}

/// The batch that is being stored.
struct InFlightBatch {
    /// The lock is never taken. It lets the owner's futures hold references to the publisher.
    result: Mutex<BoxFuture<'static, StoreResult>>,
    /// The sequence number for each record of the batch.
    sequences: Vec<u64>,
    bytes: usize,
}

/// What became of the messages up to a sequence number.
#[derive(Debug)]
pub struct PublishProgress {
    /// All messages up to this sequence number are in their queues, except those in `rejected`.
    pub last_sequence: u64,
    /// A queue has rejected these messages, or may not have them. They are in order.
    pub rejected: Vec<u64>,
    /// Why some messages may be missing. A full queue is no error.
    pub error: Option<Error>,
}

impl Publisher {
    /// Creates a publisher for one channel of a connection.
    #[must_use]
    pub fn new(connection: VhostConnection) -> Publisher {
        let write_flow = connection.write_flow().child();
        Publisher {
            connection,
            write_flow,
            last_sequence: 0,
            mandatory_sequences: VecDeque::new(),
            waiting_batches: VecDeque::new(),
            in_flight_batch: None,
            reported_sequence: 0,
        }
    }

    /// The sequence number of the last message.
    #[must_use]
    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// The memory of the messages that are not stored yet.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        let waiting: usize = self
            .waiting_batches
            .iter()
            .map(|waiting| waiting.batch.memory_bytes())
            .sum();
        waiting
            + self
                .in_flight_batch
                .as_ref()
                .map_or(0, |storing| storing.bytes)
    }

    /// Whether further messages should wait until some are stored.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.waiting_batches.is_empty() && self.pending_bytes() >= PUBLISHER_BYTES_MAX
    }

    /// Whether all messages are reported.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.reported_sequence == self.last_sequence
    }

    /// Whether the publisher's messages wait for free disk space. Nothing that can free some should
    /// wait for them.
    #[must_use]
    pub fn is_waiting_for_disk(&self) -> bool {
        self.write_flow.is_blocked()
    }

    /// Routes a message, and queues it for [`Publisher::poll`] to store. Returns whether any queue
    /// gets it. A message that fails gets no sequence number.
    pub fn publish(&mut self, message: &Message<'_>) -> Result<bool> {
        let waiting_batches = &mut self.waiting_batches;
        let write_flow = &self.write_flow;
        let sequence = self.last_sequence + 1;
        let is_routed =
            route_into_batch(&self.connection, write_flow, message, move |record_count| {
                if waiting_batches
                    .back()
                    .is_none_or(|last| !last.batch.has_capacity_for(message))
                {
                    waiting_batches.push_back(WaitingBatch {
                        batch: PublishBatch::for_client(write_flow.clone()),
                        sequences: Vec::new(),
                    });
                }
                let last_index = waiting_batches.len() - 1;
                let WaitingBatch { batch, sequences } = &mut waiting_batches[last_index];
                sequences.extend(std::iter::repeat_n(sequence, record_count));
                batch
            })?;

        self.last_sequence = sequence;
        if !is_routed {
            let detail = format!("exchange '{}', key '{}'", message.exchange, message.key);
            DropReason::Unroutable.record_drops(1, DropDetails::detail(&detail));
        }
        Ok(is_routed)
    }

    /// Like [`Publisher::publish`]. The message is reported as rejected later if all its queues are
    /// deleted before they have it.
    pub fn publish_mandatory(&mut self, message: &Message<'_>) -> Result<bool> {
        let is_routed = self.publish(message)?;
        if is_routed {
            self.mandatory_sequences.push_back(self.last_sequence);
        }
        Ok(is_routed)
    }

    /// Fails if [`Publisher::publish`] would. A transaction can ask this when a message arrives.
    pub fn validate_message(&self, message: &Message<'_>) -> Result<()> {
        let image = self.connection.agent().gateway().image();
        validate_and_authorize(
            &self.connection,
            &image,
            message,
            &message.parsed_properties(),
        )
        .map(drop)
    }

    /// Stores the published messages, one batch at a time. Ready with the outcome of each batch: up
    /// to which sequence number messages are done, and which of them were rejected. Pending while
    /// there is nothing to report.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<PublishProgress> {
        if self.in_flight_batch.is_none()
            && let Some(WaitingBatch { batch, sequences }) = self.waiting_batches.pop_front()
        {
            let bytes = batch.memory_bytes();
            let result = Mutex::new(store_batch(self.connection.clone(), batch, bytes).boxed());
            self.in_flight_batch = Some(InFlightBatch {
                result,
                sequences,
                bytes,
            });
        }

        let mut rejected = Vec::new();
        let mut error = None;
        if let Some(InFlightBatch {
            result, sequences, ..
        }) = &mut self.in_flight_batch
        {
            let result = ready!(result.get_mut().poll_unpin(context));
            rejected.extend(
                result
                    .missed
                    .iter()
                    .filter_map(|copy| sequences.get(copy.record_index.unsigned_abs() as usize)),
            );

            // The misses that no full queue explains are direct replies.
            let mut missed_replies = result
                .missed
                .iter()
                .filter(|copy| copy.cause == MissCause::Full)
                .count();
            for (queue, rejected_count) in &result.full_queues {
                DropReason::record_rejected_by_full_queue(*rejected_count, &queue.declaration.name);
                missed_replies = missed_replies.saturating_sub(*rejected_count);
            }
            DropReason::Full.record_drops(missed_replies, DropDetails::detail(QUEUE_FULL_DETAIL));

            if !result.deleted_queues.is_empty() {
                let is_mandatory =
                    |sequence: &u64| self.mandatory_sequences.binary_search(sequence).is_ok();
                rejected.extend(messages_without_queue(&result, sequences).filter(is_mandatory));
            }
            rejected.sort_unstable();
            rejected.dedup();
            // A message can have several records, such as a delayed copy.
            sequences.dedup();
            PUBLISHED.fetch_add((sequences.len() - rejected.len()) as u64, Relaxed);
            error = result.error;
            self.in_flight_batch = None;
        } else if self.is_idle() {
            return Poll::Pending;
        }

        // Unroutable messages are in no batch, so everything before the next waiting message is
        // done.
        self.reported_sequence = self
            .waiting_batches
            .front()
            .and_then(|waiting| waiting.sequences.first())
            .map_or(self.last_sequence, |next| next - 1);
        self.mandatory_sequences.drain(
            ..self
                .mandatory_sequences
                .partition_point(|sequence| *sequence <= self.reported_sequence),
        );
        Poll::Ready(PublishProgress {
            last_sequence: self.reported_sequence,
            rejected,
            error,
        })
    }
}

/// Returns the sequence numbers of the published messages whose queues were all deleted.
/// `sequences` has that of each record in the stored batch.
fn messages_without_queue(result: &StoreResult, sequences: &[u64]) -> impl Iterator<Item = u64> {
    let mut has_queue = std::collections::BTreeMap::<u64, bool>::new();
    for (record_index, queue_exists) in result.stored_copies() {
        if let Some(sequence) = sequences.get(record_index.unsigned_abs() as usize) {
            *has_queue.entry(*sequence).or_default() |= queue_exists;
        }
    }
    has_queue
        .into_iter()
        .filter(|(_, has_queue)| !has_queue)
        .map(|(sequence, _)| sequence)
}

/// Builds the record header that names the publisher of a delayed message. That user's deny ACLs
/// are checked again when the message is due. `None` on a broker without authentication.
fn author_header(
    connection: &VhostConnection,
    message: &Message<'_>,
) -> Option<(&'static str, String)> {
    let caller = connection.agent().authenticated_caller()?;
    let exchange = crate::naming::exchange_resource(connection.vhost(), message.exchange);
    let destination = if message.exchange.is_empty() {
        Destination::Topic
    } else {
        Destination::Exchange(&exchange)
    };
    Some((
        records::stamps::AUTHOR_HEADER,
        RecordAuthor::new(
            caller.principal_and_address(),
            caller.user_id(),
            destination,
        )
        .encode(),
    ))
}

/// Validates and routes a client's message, and adds it to a publish batch with its target queues.
/// Returns false if the message is unroutable.
///
/// A message can take up to three records: a plain one, a delayed one, and a copy for MQTT
/// subscribers. `batch_for` supplies the batch, given their number. It is not called for an
/// unroutable message.
pub(crate) fn route_into_batch<'a>(
    connection: &VhostConnection,
    write_flow: &WriteFlow,
    message: &Message<'_>,
    batch_for: impl FnOnce(usize) -> &'a mut PublishBatch,
) -> Result<bool> {
    let properties =
        Properties::parse(&message.properties).map_err(|error| Kind::Invalid.error(error))?;
    let gateway = connection.agent().gateway();
    let image = gateway.image();
    let (exchange, keys) = validate_and_authorize(connection, &image, message, &properties)?;

    // The bindings of a node that is cut off may be out of date.
    Kind::Unavailable.ensure(
        !connection.queue_manager().node().is_cut_off_from_quorum(),
        "the node cannot reach a majority of the cluster",
    )?;
    write_flow.require_not_fenced()?;

    let reply_address = if message.exchange.is_empty() {
        parse_reply_address(message.key)
    } else {
        None
    };
    let mut queues = route_message(image.topology(), exchange, &keys, &properties, message.jms);
    let is_on_compacted_topic = |queue: &Queue| {
        !queue.owns_topic
            && gateway
                .topic_config(queue.topic)
                .is_some_and(|config| config.log.cleanup.compact)
    };
    // The default exchange gives all messages of a queue the same record key.
    if message.exchange.is_empty()
        && let Some(queue) = queues.iter().find(|queue| is_on_compacted_topic(queue))
    {
        let name = &queue.declaration.name;
        return Err(Kind::Conflict.error(format_args!("the topic of queue {name} is compacted, and would keep only one message of the default exchange")));
    }

    let mqtt_target = mqtt_copy_target(connection, &image, message);
    connection.traffic().count_published(exchange, &queues);
    // The address of a direct reply is a secret, so it must not show up in the activity of the
    // connection.
    if reply_address.is_none() {
        connection.record_publish_target(message.exchange, message.key);
        if queues.is_empty() && mqtt_target.is_none() {
            connection.traffic().count(MessageEvent::Unroutable, 1);
            return Ok(false);
        }
    }

    // Consumers must not see BCC. Its keys stay with the message only if a dead letter may need
    // them.
    let keeps_routing_keys = |arguments: &QueueArguments| {
        arguments.dead_letter_exchange.is_some() && arguments.dead_letter_key.is_none()
    };
    let (visible_headers, encrypted, message_without_bcc);
    let (message, properties) = match properties.header("BCC") {
        None => (message, properties),
        Some(_) => {
            let headers = |select_bcc: bool| -> TableBuilder {
                let all_headers = properties.headers.into_iter().flatten();
                all_headers
                    .filter(|(name, _)| (*name == b"BCC") == select_bcc)
                    .collect()
            };
            visible_headers = headers(false);
            let encrypt = || {
                let encoded_bcc = Properties {
                    headers: Some(headers(true).table()),
                    ..Properties::default()
                }
                .encode();
                connection
                    .queue_manager()
                    .encrypt_bcc_keys(image.topology(), &encoded_bcc)
            };
            encrypted = queues
                .iter()
                .any(|queue| keeps_routing_keys(&queue.arguments))
                .then(encrypt)
                .transpose()?;
            let encrypted_bcc = encrypted.as_deref();
            let properties = Properties {
                headers: Some(visible_headers.table()),
                ..properties
            };
            message_without_bcc = Message {
                properties: properties.encode().into(),
                encrypted_bcc,
                ..message.clone()
            };
            (&message_without_bcc, properties)
        }
    };

    let delay = Delay::split_off_delayed(
        image.topology(),
        exchange,
        &keys,
        message,
        &properties,
        &mut queues,
    );
    let has_undelayed_target = !queues.is_empty() || reply_address.is_some();
    let publish_batch = batch_for(
        usize::from(has_undelayed_target)
            + usize::from(delay.is_some())
            + usize::from(mqtt_target.is_some()),
    );
    let now = Timestamp(gateway.env().clock.latest_ms());

    if has_undelayed_target {
        let author = message
            .due_ms
            .and_then(|_| author_header(connection, message));
        let record_index = publish_batch.push_message(message, now, &properties, author.as_slice());
        if let Some(address) = reply_address {
            publish_batch.add_direct_reply(record_index, address);
        }
        publish_batch.add_target_queues(record_index, &image, &queues, message.key);
    }

    if let Some(delay) = delay {
        let record_index = delay.add_to_batch(
            publish_batch,
            message,
            now,
            author_header(connection, message).as_slice(),
        );
        publish_batch.add_target_queues(record_index, &image, &delay.queues, message.key);
    }

    if let Some((target, key)) = mqtt_target {
        let record_index = publish_batch.push_message(
            &Message {
                key: &key,
                due_ms: None,
                ..message.clone()
            },
            now,
            &properties,
            &[],
        );
        publish_batch.add_target_queues(record_index, &image, &[&target], &key);
    }
    Ok(true)
}

/// Finds where MQTT subscribers get a message that is published to `amq.topic`: the Kafka topic of
/// its MQTT topic mapping, wrapped as a queue without a name, and the record key.
///
/// `None` for other exchanges, if an ACL denies the MQTT topic, or if the Kafka topic does not
/// exist because nobody has subscribed yet.
fn mqtt_copy_target(
    connection: &VhostConnection,
    image: &Image,
    message: &Message<'_>,
) -> Option<(Arc<Queue>, String)> {
    if message.exchange != SHARED_EXCHANGE || **connection.vhost() != *DEFAULT_HOST {
        return None;
    }

    let agent = connection.agent();
    let config = connection.agent().gateway().config();
    let mqtt_topic = config.mqtt.mqtt_topic_of_routing_key(message.key)?;
    let mapping = config.mqtt.rule_for(&mqtt_topic);
    let identity = (agent.caller().principal(), agent.caller().address(), "");
    let decision = agent.gateway().guard().explain_mqtt_topic(
        identity,
        Action::Write,
        (&mqtt_topic, &mapping.topic),
    );
    let is_denied = matches!(decision, AccessDecision::Acl(acl) if !acl.allows);
    if is_denied {
        return None;
    }

    let log_topic = image.topic(&mapping.topic)?;

    let declaration = QueueDeclaration {
        name: connection.qualified_name(""),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: Vec::new(),
    };
    Some((
        Arc::new(Queue::on_topic(log_topic.id, declaration)),
        mqtt_topic.strip_prefix(&*mapping.prefix)?.to_owned(),
    ))
}

/// Validates a message, and checks that the client may publish it. Returns its exchange and its
/// routing keys.
fn validate_and_authorize<'a, 'b>(
    connection: &VhostConnection,
    image: &'b Image,
    message: &Message<'a>,
    properties: &Properties<'a>,
) -> Result<(&'b Exchange, Vec<&'a str>)> {
    let keys = routing_keys(message.key, properties);
    validate_routing_keys(&keys)?;
    let properties_fit = message.properties.len() <= PROPERTIES_BYTES_MAX;
    Kind::TooLarge.ensure(
        properties_fit,
        format_args!("the properties of a message take at most {PROPERTIES_BYTES_MAX} bytes"),
    )?;

    match message.exchange {
        // The address of a direct reply is a secret, so knowing it is permission enough.
        "" => keys
            .iter()
            .filter(|key| parse_reply_address(key).is_none())
            .try_for_each(|key| connection.require_publish_to_queue(key))?,
        exchange => connection.require_on_exchange(Action::Write, exchange)?,
    }

    for name in ["CC", "BCC"] {
        let header_type = properties
            .header(name)
            .map_or("array", |value| value.type_name());
        Kind::Invalid.ensure(
            header_type == "array",
            format_args!(
                "invalid message: {{unacceptable_type_in_header,\"{name}\",{header_type}}}"
            ),
        )?;
    }

    if let Some((claimed, caller)) = properties
        .user_id
        .zip(connection.agent().authenticated_caller())
    {
        let claimed = String::from_utf8_lossy(claimed);
        let user = caller.name();
        Kind::Invalid.ensure(
            claimed == user,
            format_args!("user_id property set to '{claimed}' but authenticated user was '{user}'"),
        )?;
    }

    let exchange = image
        .topology()
        .exchange(connection.vhost(), message.exchange);
    let exchange = exchange.ok_or_else(|| {
        TopologyError::not_found("exchange", &connection.qualified_name(message.exchange))
    })?;
    Kind::Denied.ensure(
        !exchange.is_internal,
        format_args!("cannot publish to internal exchange {}", exchange.name),
    )?;
    connection.require_publish_keys(image.topology(), exchange, &keys)?;

    // The message must not reach a queue through bindings or dead letters if an ACL denies the
    // publisher that.
    if let Some(caller) = connection.agent().authenticated_caller() {
        let queue_manager = connection.queue_manager();
        let route_check = RouteAclCheck {
            queue_manager,
            topology: image.topology(),
            exchange,
            routing_keys: &keys,
            properties,
            jms: message.jms,
        };
        if let Err(denial) = route_check.check_publisher(caller.principal_and_address()) {
            queue_manager.internal_client.guard.audit_denial(
                caller,
                "write",
                &format!("exchange {}", exchange.name),
                &denial.to_string(),
            );
            return Err(Kind::Denied.error(format_args!("write access refused for user '{}': the message would be passed on against the ACL '{denial}'", caller.name())));
        }
    }
    expiration_ms(properties).map(|_| (&**exchange, keys))
}

/// Waits for the produce quota, stores a publish batch, and dead-letters the messages that full
/// queues have rejected. Copies that a recovery may have discarded meanwhile count as missed.
async fn store_batch(
    connection: VhostConnection,
    publish_batch: PublishBatch,
    bytes: usize,
) -> StoreResult {
    connection
        .agent()
        .charge_quota_and_wait(QuotaKind::Produce, bytes)
        .await;
    let mut result = publish_batch
        .store(connection.queue_manager().clone())
        .await;
    if !result.to_dead_letter.is_empty() {
        Box::pin(dead_letters::dead_letter_overflow(
            connection.queue_manager(),
            std::mem::take(&mut result.to_dead_letter),
        ))
        .await;
    }
    result.check_for_recoveries(connection.queue_manager())
}
