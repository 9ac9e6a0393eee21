//! Routes the messages of one channel, and stores them in their order.
//!
//! One [`Round`], a batch of messages, is in flight at a time, and the next collects what arrives meanwhile. So the order holds through a
//! failover.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use broker::Image;
use broker::access::{Action, QuotaKind};
use broker::activity::drops::DropDetails;
use broker::security::Decision;
use broker::security::{Author, Destination};
use broker::topology::{
    DEFAULT_HOST, Declaration, Exchange, Queue, QueueArguments, SHARED_EXCHANGE, TopologyRefusal,
};
use fields::{Properties, TableBuilder};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::{Error, Flow, Kind, Result};
use parking_lot::Mutex;
use records::Timestamp;

use super::connection::HostConnection;
use crate::driver::dead_letters;
use crate::driver::delays::Delay;
use crate::driver::denials::RouteCheck;
use crate::driver::round::{
    MissCause, Report, Round, check_keys, keys_of, parse_reply_address, route,
};
use crate::driver::traffic::Event;
use crate::limits::{PROPERTIES_BYTES_MAX, PUBLISHER_BYTES_MAX};
use crate::message::{Message, expiration_ms};
use crate::metrics::{DropReason, FULL, PUBLISHED};

/// Publishes messages, which it numbers from 1.
pub struct Publisher {
    pub(crate) connection: HostConnection,
    pub(crate) flow: Flow,
    last: u64,
    /// The numbers of the unreported messages that have to reach a queue.
    mandatory: VecDeque<u64>,
    waiting: VecDeque<WaitingRound>,
    storing: Option<StoringRound>,
    /// The number of the last message whose outcome is reported.
    reported: u64,
}

/// A round that still collects messages, or waits for its turn.
struct WaitingRound {
    round: Round,
    /// The publisher's number for each record of the round.
    numbers: Vec<u64>,
}

/// The round that is being stored.
struct StoringRound {
    /// The lock is never taken. It lets the owner's futures hold references to the publisher.
    report: Mutex<BoxFuture<'static, Report>>,
    /// The publisher's number for each record of the round.
    numbers: Vec<u64>,
    bytes: usize,
}

/// What became of the messages up to a number.
#[derive(Debug)]
pub struct Progress {
    /// All messages up to this number are in their queues, except those in `refused`.
    pub through: u64,
    /// A queue has refused these messages, or may not have them. They are in order.
    pub refused: Vec<u64>,
    /// Why some messages may be missing. A full queue is no error.
    pub error: Option<Error>,
}

impl Publisher {
    /// A publisher that has published nothing.
    #[must_use]
    pub fn new(connection: HostConnection) -> Publisher {
        let flow = connection.flow().part();
        Publisher {
            connection,
            flow,
            last: 0,
            mandatory: VecDeque::new(),
            waiting: VecDeque::new(),
            storing: None,
            reported: 0,
        }
    }

    /// The number of the last message.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The memory of the messages that are not stored yet.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let waiting: usize = self.waiting.iter().map(|it| it.round.bytes()).sum();
        waiting + self.storing.as_ref().map_or(0, |it| it.bytes)
    }

    /// Whether further messages should wait until some are stored.
    #[must_use]
    pub fn is_full(&self) -> bool {
        !self.waiting.is_empty() && self.bytes() >= PUBLISHER_BYTES_MAX
    }

    /// Whether all messages are reported.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.reported == self.last
    }

    /// Whether its messages wait for room on a disk. Nothing that can make room should wait for them.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.flow.is_held()
    }

    /// Routes a message. Returns whether a queue gets it. A message that fails gets no number.
    pub fn publish(&mut self, message: &Message<'_>) -> Result<bool> {
        let waiting = &mut self.waiting;
        let flow = &self.flow;
        let number = self.last + 1;
        let is_routed = route_into(&self.connection, flow, message, move |records| {
            if waiting.back().is_none_or(|it| !it.round.has_room_for(message)) {
                waiting.push_back(WaitingRound {
                    round: Round::of(flow.clone()),
                    numbers: Vec::new(),
                });
            }
            let last = waiting.len() - 1;
            let WaitingRound { round, numbers } = &mut waiting[last];
            numbers.extend(std::iter::repeat_n(number, records));
            round
        })?;

        self.last = number;
        if !is_routed {
            let detail = format!("exchange '{}', key '{}'", message.exchange, message.key);
            DropReason::Unroutable.count(1, DropDetails::detail(&detail));
        }
        Ok(is_routed)
    }

    /// Like [`Publisher::publish`]. The message is refused later if all its queues are deleted before they have it.
    pub fn publish_mandatory(&mut self, message: &Message<'_>) -> Result<bool> {
        let is_routed = self.publish(message)?;
        if is_routed {
            self.mandatory.push_back(self.last);
        }
        Ok(is_routed)
    }

    /// Fails if [`Publisher::publish`] would. A transaction can ask this when a message arrives.
    pub fn check(&self, message: &Message<'_>) -> Result<()> {
        let image = self.connection.agent().gateway().image();
        admit(&self.connection, &image, message, &message.parsed()).map(drop)
    }

    /// Stores the messages. It is pending while there is nothing to report.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Progress> {
        if self.storing.is_none()
            && let Some(WaitingRound { round, numbers }) = self.waiting.pop_front()
        {
            let bytes = round.bytes();
            let report = Mutex::new(store(self.connection.clone(), round, bytes).boxed());
            self.storing = Some(StoringRound { report, numbers, bytes });
        }

        let mut refused = Vec::new();
        let mut error = None;
        if let Some(StoringRound { report, numbers, .. }) = &mut self.storing {
            let report = ready!(report.get_mut().poll_unpin(context));
            refused.extend(
                report
                    .missed
                    .iter()
                    .filter_map(|copy| numbers.get(copy.number.unsigned_abs() as usize)),
            );

            // The misses that no full queue explains are direct replies.
            let mut replies = report.missed.iter().filter(|it| it.cause == MissCause::Full).count();
            for (queue, messages) in &report.full {
                DropReason::count_refused(*messages, &queue.declared.name);
                replies = replies.saturating_sub(*messages);
            }
            DropReason::Full.count(replies, DropDetails::detail(FULL));

            if !report.deleted.is_empty() {
                let is_mandatory = |number: &u64| self.mandatory.binary_search(number).is_ok();
                refused.extend(without_queue(&report, numbers).filter(is_mandatory));
            }
            refused.sort_unstable();
            refused.dedup();
            numbers.dedup();
            PUBLISHED.fetch_add((numbers.len() - refused.len()) as u64, Relaxed);
            error = report.error;
            self.storing = None;
        } else if self.is_idle() {
            return Poll::Pending;
        }

        self.reported = self
            .waiting
            .front()
            .and_then(|it| it.numbers.first())
            .map_or(self.last, |next| next - 1);
        self.mandatory.drain(..self.mandatory.partition_point(|number| *number <= self.reported));
        Poll::Ready(Progress { through: self.reported, refused, error })
    }
}

/// The messages whose queues were all deleted. `numbers` has the message of each record.
fn without_queue(report: &Report, numbers: &[u64]) -> impl Iterator<Item = u64> {
    let mut has_queue = std::collections::BTreeMap::<u64, bool>::new();
    for (record, is_there) in report.copies() {
        if let Some(number) = numbers.get(record.unsigned_abs() as usize) {
            *has_queue.entry(*number).or_default() |= is_there;
        }
    }
    has_queue.into_iter().filter(|(_, has_queue)| !has_queue).map(|(number, _)| number)
}

/// The header that names the publisher of a delayed message, whose denials count when it is due.
fn author_header(
    connection: &HostConnection,
    message: &Message<'_>,
) -> Option<(&'static str, String)> {
    let caller = connection.agent().sender()?;
    let exchange = crate::naming::exchange_resource(connection.host(), message.exchange);
    let destination = if message.exchange.is_empty() {
        Destination::Topic
    } else {
        Destination::Exchange(&exchange)
    };
    Some((
        records::stamps::AUTHOR,
        Author::new(caller.who(), caller.user_id(), destination).encode(),
    ))
}

/// Routes a message, and adds it to a round with its queues. `round` supplies that round, given the number of records that the message
/// takes. Returns false if the message is unroutable, and does not call `round` then.
pub(crate) fn route_into<'a>(
    connection: &HostConnection,
    flow: &Flow,
    message: &Message<'_>,
    round: impl FnOnce(usize) -> &'a mut Round,
) -> Result<bool> {
    let properties =
        Properties::parse(&message.properties).map_err(|it| Kind::Invalid.because(it))?;
    let gateway = connection.agent().gateway();
    let image = gateway.image();
    let (exchange, keys) = admit(connection, &image, message, &properties)?;

    // The bindings of a node that is cut off may be out of date.
    Kind::Unavailable.unless(
        !connection.routing().node().is_cut_off(),
        "the node cannot reach a majority of the cluster",
    )?;
    flow.require_epoch()?;

    let reply = if message.exchange.is_empty() { parse_reply_address(message.key) } else { None };
    let mut queues = route(image.topology(), exchange, &keys, &properties, message.jms);
    let is_on_compacted_topic = |queue: &Queue| {
        !queue.owns_topic
            && gateway.topic_config(queue.topic).is_some_and(|it| it.log.cleanup.compact)
    };
    if message.exchange.is_empty()
        && let Some(queue) = queues.iter().find(|it| is_on_compacted_topic(it))
    {
        let name = &queue.declared.name;
        return Err(Kind::Conflict.because(format_args!("the topic of queue {name} is compacted, and would keep only one message of the default exchange")));
    }

    let for_mqtt = mqtt_copy(connection, &image, message);
    connection.traffic().count_message(exchange, &queues);
    // The address of a direct reply is a secret, so it must not show up in the activity of the connection.
    if reply.is_none() {
        connection.note_target(message.exchange, message.key);
        if queues.is_empty() && for_mqtt.is_none() {
            connection.traffic().count(Event::Unroutable, 1);
            return Ok(false);
        }
    }

    // Consumers must not see BCC. Its keys stay with the message only if a dead letter may need them.
    let keeps_routing_keys =
        |it: &QueueArguments| it.dead_letter_exchange.is_some() && it.dead_letter_key.is_none();
    let (shown, blind, without_blind);
    let (message, properties) = match properties.header("BCC") {
        None => (message, properties),
        Some(_) => {
            let headers = |is_blind: bool| -> TableBuilder {
                let all = properties.headers.into_iter().flatten();
                all.filter(|(name, _)| (*name == b"BCC") == is_blind).collect()
            };
            shown = headers(false);
            let seal = || {
                let plain =
                    Properties { headers: Some(headers(true).table()), ..Properties::default() }
                        .encode();
                connection.routing().seal_blind_keys(image.topology(), &plain)
            };
            blind = queues.iter().any(|it| keeps_routing_keys(&it.rules)).then(seal).transpose()?;
            let blind_keys = blind.as_deref();
            let properties = Properties { headers: Some(shown.table()), ..properties };
            without_blind =
                Message { properties: properties.encode().into(), blind_keys, ..message.clone() };
            (&without_blind, properties)
        }
    };

    let delay = Delay::split(image.topology(), exchange, &keys, message, &properties, &mut queues);
    let has_undelayed_target = !queues.is_empty() || reply.is_some();
    let round = round(
        usize::from(has_undelayed_target)
            + usize::from(delay.is_some())
            + usize::from(for_mqtt.is_some()),
    );
    let now = Timestamp(gateway.env().clock.latest_ms());

    if has_undelayed_target {
        let author = message.due_ms.and_then(|_| author_header(connection, message));
        let number = round.add(message, now, &properties, author.as_slice());
        if let Some(address) = reply {
            round.reply_to(number, address);
        }
        round.send_to(number, &image, &queues, message.key);
    }

    if let Some(delay) = delay {
        let number = delay.add(round, message, now, author_header(connection, message).as_slice());
        round.send_to(number, &image, &delay.queues, message.key);
    }

    if let Some((target, key)) = for_mqtt {
        let number = round.add(
            &Message { key: &key, due_ms: None, ..message.clone() },
            now,
            &properties,
            &[],
        );
        round.send_to(number, &image, &[&target], &key);
    }
    Ok(true)
}

/// The topic and the key under which MQTT's subscribers get a message of `amq.topic`. Without the topic, nobody has subscribed yet.
fn mqtt_copy(
    connection: &HostConnection,
    image: &Image,
    message: &Message<'_>,
) -> Option<(Arc<Queue>, String)> {
    if message.exchange != SHARED_EXCHANGE || **connection.host() != *DEFAULT_HOST {
        return None;
    }

    let agent = connection.agent();
    let config = connection.agent().gateway().config();
    let name = config.mqtt.name_of_key(message.key)?;
    let rule = config.mqtt.rule_for(&name);
    let who = (agent.caller().principal(), agent.caller().address(), "");
    let decision = agent.gateway().guard().explain_names(who, Action::Write, (&name, &rule.topic));
    let is_denied = matches!(decision, Decision::Rule(acl) if !acl.allows);
    if is_denied {
        return None;
    }

    let topic = image.topic(&rule.topic)?;

    let declared = Declaration {
        name: connection.name(""),
        is_durable: true,
        is_auto_delete: false,
        owner: None,
        arguments: Vec::new(),
    };
    Some((Arc::new(Queue::on(topic.id, declared)), name.strip_prefix(&*rule.prefix)?.to_owned()))
}

/// Validates a message, and checks that the client may publish it. Returns its exchange and its routing keys.
fn admit<'a, 'b>(
    connection: &HostConnection,
    image: &'b Image,
    message: &Message<'a>,
    properties: &Properties<'a>,
) -> Result<(&'b Exchange, Vec<&'a str>)> {
    let keys = keys_of(message.key, properties);
    check_keys(&keys)?;
    let has_room = message.properties.len() <= PROPERTIES_BYTES_MAX;
    Kind::TooLarge.unless(
        has_room,
        format_args!("the properties of a message take at most {PROPERTIES_BYTES_MAX} bytes"),
    )?;

    match message.exchange {
        // The address of a direct reply is a secret, so knowing it is permission enough.
        "" => keys
            .iter()
            .filter(|it| parse_reply_address(it).is_none())
            .try_for_each(|it| connection.require_sending_to(it))?,
        exchange => connection.require_on_exchange(Action::Write, exchange)?,
    }

    for name in ["CC", "BCC"] {
        let kind = properties.header(name).map_or("array", |it| it.type_name());
        Kind::Invalid.unless(
            kind == "array",
            format_args!("invalid message: {{unacceptable_type_in_header,\"{name}\",{kind}}}"),
        )?;
    }

    if let Some((claimed, caller)) = properties.user_id.zip(connection.agent().sender()) {
        let claimed = String::from_utf8_lossy(claimed);
        let user = caller.name();
        Kind::Invalid.unless(
            claimed == user,
            format_args!("user_id property set to '{claimed}' but authenticated user was '{user}'"),
        )?;
    }

    let exchange = image.topology().exchange(connection.host(), message.exchange);
    let exchange = exchange
        .ok_or_else(|| TopologyRefusal::no("exchange", &connection.name(message.exchange)))?;
    Kind::Denied.unless(
        !exchange.is_internal,
        format_args!("cannot publish to internal exchange {}", exchange.name),
    )?;
    connection.require_keys(image.topology(), exchange, &keys)?;

    if let Some(caller) = connection.agent().sender() {
        let routing = connection.routing();
        let route_check = RouteCheck {
            routing,
            topology: image.topology(),
            exchange,
            keys: &keys,
            properties,
            jms: message.jms,
        };
        if let Err(denial) = route_check.check_publisher(caller.who()) {
            routing.remote.guard.denied(
                caller,
                "write",
                &format!("exchange {}", exchange.name),
                &denial.to_string(),
            );
            return Err(Kind::Denied.because(format_args!("write access refused for user '{}': the message would be passed on against the ACL '{denial}'", caller.name())));
        }
    }
    expiration_ms(properties).map(|_| (&**exchange, keys))
}

/// Pays the produce quota, stores a round, and dead-letters the messages that full queues have refused.
async fn store(connection: HostConnection, round: Round, bytes: usize) -> Report {
    connection.agent().pay(QuotaKind::Produce, bytes).await;
    let mut report = round.store(connection.routing().clone()).await;
    if !report.overflow.is_empty() {
        Box::pin(dead_letters::of_overflow(
            connection.routing(),
            std::mem::take(&mut report.overflow),
        ))
        .await;
    }
    report.confirm(connection.routing())
}
