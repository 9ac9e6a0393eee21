//! Publishes the messages that a queue gives up to its dead-letter exchange, with RabbitMQ's headers.
//!
//! A record is done only after its letter is in all its queues. So a failover can repeat a letter, and loses none.

use std::sync::Arc;

use broker::Partition;
use broker::activity::drops::About;
use broker::entries::{Entry, Window};
use broker::read::Isolation;
use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, Table, TableBuilder, Value};
use gateway::limits::PACKED_BYTES_MAX;
use messages::{FIRST_ID, full_id_of};
use records::{Offset, Timestamp};

use super::delays::Delay;
use super::denials::Passage;
use super::round::{Miss, Report, Round, check_keys, keys_of, route};
use super::routing::Routing;
use crate::message::Message;
use crate::metrics::Dropped;
use crate::naming::topic_of;

/// Why a queue gives a message up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Rejected,
    Expired,
    Full,
    DeliveryLimit,
}

/// A record that a dispatcher has given up.
#[derive(Debug)]
pub(crate) struct Dead {
    pub offset: Offset,
    pub level: usize,
    pub cause: Cause,
    pub deliveries: i16,
    /// The ids of the queues that still lack its letter. Empty before the first attempt.
    pub owed: Vec<u64>,
    /// A topic has refused its letter before.
    pub was_refused: bool,
}

impl Cause {
    fn name(self) -> &'static str {
        ["rejected", "expired", "maxlen", "delivery_limit"][self as usize]
    }

    /// Counts a message that is gone without a letter.
    pub(crate) fn count_dropped(self, partition: &Partition, offset: Offset) {
        let id = partition.id();
        let about = About { topic: Some(&id.topic), place: Some((id.index, offset.0)), detail: "" };
        [Dropped::Rejected, Dropped::Expired, Dropped::Full, Dropped::DeliveryLimit][self as usize]
            .count(1, about);
    }
}

/// What [`add`] has made of a letter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// It has this number in the round.
    Added(i32),
    /// Its exchange is missing, or leads to no queue.
    Unroutable,
    /// An ACL stops it on its way.
    Denied,
    /// It would go in a circle, or its record is gone.
    Dropped,
}

/// What an attempt has made of some records.
#[derive(Default)]
pub(crate) struct Attempt {
    pub done: Vec<Dead>,
    /// In their order.
    pub left: Vec<Dead>,
    /// Their letters pass only after a change of a setting, an ACL or a policy.
    pub refused: Vec<Dead>,
    /// No queue is bound for their letters. Only a last attempt tells them from those that are left.
    pub unroutable: Vec<Dead>,
    /// Some of the refused ones are denied, or kept after the end of a policy.
    pub has_protected: bool,
    pub has_failed: bool,
    pub is_last: bool,
}

/// Publishes the letters for the first of these records. A letter waits for a queue that is full, unless the attempt `is_last`
/// before the deletion of its own queue.
pub(crate) async fn write(
    routing: Arc<Routing>,
    (queue, partition): (Arc<Queue>, Arc<Partition>),
    mut dead: Vec<Dead>,
    is_last: bool,
) -> Attempt {
    let mut round = Round::default();
    let mut window = Window::default();
    let mut outcomes = Vec::new();
    round.exceeds_limits = is_last;
    for it in &dead {
        if !window.offsets.contains(&it.offset) {
            let read = routing
                .remote
                .replicas
                .read_entries(&partition, it.offset, Isolation::Committed)
                .await;
            let Some(read) = read.ok().filter(|read| read.offsets.contains(&it.offset)) else {
                break;
            };
            window = read;
        }

        // The headers of KIP-1191, for `walser dlq`.
        let origin = [
            ("__dlq.errors.topic", partition.id().topic.to_string()),
            ("__dlq.errors.partition", partition.id().index.to_string()),
            ("__dlq.errors.offset", it.offset.to_string()),
            ("__dlq.errors.delivery.count", it.deliveries.to_string()),
            ("__dlq.errors.message", it.cause.name().to_owned()),
        ];

        let entry = window.since(it.offset).filter(|entry| entry.offset == it.offset);
        outcomes.push(entry.map_or(Outcome::Dropped, |entry| {
            let place = (&*partition.id().topic, partition.id().index);
            let id = full_id_of(&entry.record(), place, entry.offset.0, entry.timestamp.0);
            let origin = [&origin[..], &[(FIRST_ID, id.into_owned())]].concat();
            add(&routing, &mut round, &queue, entry, it.cause, &it.owed, &origin)
        }));
        if round.bytes() >= PACKED_BYTES_MAX {
            break;
        }
    }

    drop(window);
    if protect_copies(&routing, &queue, &round).await.is_err() {
        return Attempt { left: dead, has_failed: true, is_last, ..Attempt::default() };
    }

    let untried = dead.split_off(outcomes.len());
    let kept_end =
        routing.node().image().topology().kept_letters_end(queue.topic, partition.id().index);
    let Report { mut missed, error, .. } = round.store(routing.clone()).await.confirm(&routing);
    missed.sort_unstable_by_key(|it| it.0);

    let waits = |it: &Outcome| *it == Outcome::Unroutable && queue.rules.keeps_unroutable_letters;
    let has_failed = missed.iter().any(|it| it.2 != Miss::Refused)
        || outcomes.is_empty()
        || (!is_last && outcomes.iter().any(waits));
    let mut attempt = Attempt { has_failed, is_last, ..Attempt::default() };
    for (mut it, outcome) in dead.into_iter().zip(outcomes) {
        let is_kept = outcome == Outcome::Unroutable && !waits(&outcome) && it.offset.0 < kept_end;
        if is_kept || outcome == Outcome::Denied {
            it.was_refused = true;
            attempt.has_protected = true;
            attempt.refused.push(it);
            continue;
        }

        let number = if let Outcome::Added(number) = outcome { Some(number) } else { None };
        if number.is_none() && !waits(&outcome) {
            it.cause.count_dropped(&partition, it.offset);
        }
        let own = missed[missed.partition_point(|it| Some(it.0) < number)..]
            .iter()
            .take_while(|it| Some(it.0) == number);
        let is_refused = own.clone().all(|it| it.2 == Miss::Refused);
        it.owed = own.map(|it| it.1).collect();
        if it.owed.is_empty() && !waits(&outcome) {
            attempt.done.push(it);
        } else if is_refused && !it.owed.is_empty() {
            if !std::mem::replace(&mut it.was_refused, true) {
                tracing::warn!(
                    topic = &*partition.id().topic,
                    offset = it.offset.0,
                    error = error.as_ref().map(|it| &*it.message),
                    "a topic refuses a dead letter; its message waits, and counts as unacknowledged"
                );
            }
            attempt.refused.push(it);
        } else if is_last && waits(&outcome) {
            attempt.unroutable.push(it);
        } else {
            attempt.left.push(it);
        }
    }

    attempt.left.extend(untried);
    attempt
}

/// Applies the read denials of a queue to the queues that get its letters.
async fn protect_copies(routing: &Routing, source: &Queue, round: &Round) -> gateway::Result<()> {
    let topic = |queue: &Queue| topic_of(&queue.declared.name.host, &queue.declared.name.local);
    for target in round.first_visits.values() {
        routing.node().protect_copies(&topic(source), &topic(target)).await?;
    }
    Ok(())
}

/// Publishes letters for messages that full queues have refused. Their publisher learns of the refusal in any case.
pub(crate) async fn of_overflow(routing: &Arc<Routing>, refused: Vec<(Arc<Queue>, Bytes)>) {
    let timestamp = Timestamp(routing.remote.stamp_ms());
    let mut round = Round::default();
    let mut refused = refused.into_iter().peekable();

    while let Some((queue, bytes)) = refused.next() {
        let entry = Entry { offset: Offset::ZERO, timestamp, bytes };
        let outcome = add(routing, &mut round, &queue, &entry, Cause::Full, &[], &[]);
        if !matches!(outcome, Outcome::Added(_)) {
            Dropped::count_refused(1, &queue.declared.name);
        }

        let is_last_of_queue = refused.peek().is_none_or(|(next, _)| next.id != queue.id);
        if is_last_of_queue || round.bytes() >= PACKED_BYTES_MAX {
            let full = std::mem::take(&mut round);
            if protect_copies(routing, &queue, &full).await.is_ok() {
                full.store(routing.clone()).await;
            } else {
                Dropped::count_refused(
                    full.batch.record_count().unsigned_abs() as usize,
                    &queue.declared.name,
                );
            }
        }
    }
}

fn add(
    routing: &Routing,
    round: &mut Round,
    queue: &Queue,
    entry: &Entry,
    cause: Cause,
    owed: &[u64],
    origin: &[(&str, String)],
) -> Outcome {
    let image = routing.node().image();
    let name = &queue.declared.name;
    let now = Timestamp(routing.remote.stamp_ms());
    let Some(exchange) = queue
        .rules
        .dead_letter_exchange
        .as_ref()
        .and_then(|it| image.topology().exchange(&name.host, it))
    else {
        return Outcome::Unroutable;
    };

    let old = Message::of(&entry.record(), entry.timestamp, &name.local);
    let own_deaths = deaths_after(&old, (queue, cause));
    let headers = headers_after(&old, queue, cause, now);
    let key = queue.rules.dead_letter_key.as_deref().unwrap_or(old.key);
    let properties =
        Properties { headers: Some(headers.table()), expiration: None, ..old.parsed() };
    let blind_keys = old.blind_keys.filter(|_| queue.rules.dead_letter_key.is_none());
    let blind = blind_keys.and_then(|it| Properties::parse(it).ok()).unwrap_or_default();

    // A Kafka producer can put any keys into a record.
    let keys = Some([&keys_of(key, &properties)[..], &keys_of(key, &blind)[1..]].concat())
        .filter(|it| check_keys(it).is_ok())
        .unwrap_or_else(|| vec![key]);
    let mut targets = route(image.topology(), exchange, &keys, (&properties, old.jms));
    if targets.is_empty() {
        return Outcome::Unroutable;
    }

    let passage = Passage {
        routing,
        topology: image.topology(),
        exchange,
        keys: &keys,
        properties: &properties,
        jms: old.jms,
    };

    if let Err(denial) = passage.check_letter(queue) {
        broker::refusals::note(
            "amqp",
            &format_args!("a dead letter of queue {name} waits, because of the rule '{denial}'"),
        );
        return Outcome::Denied;
    }

    targets.retain(|it| !is_circle(headers.table(), own_deaths, &it.declared.name.local));
    // If the queues that it has waited for are gone, all that are bound now get it. Some may have it already.
    if targets.iter().any(|it| owed.contains(&it.id)) {
        targets.retain(|it| owed.contains(&it.id));
    }
    if targets.is_empty() {
        return Outcome::Dropped;
    }

    let letter = Message {
        exchange: &exchange.name.local,
        key,
        properties: properties.encode().into(),
        deaths: own_deaths,
        blind_keys,
        ..old.clone()
    };

    // A letter has one number. So it is delayed only if that holds for all its queues.
    let mut prompt = targets.clone();
    let number = match Delay::split(
        image.topology(),
        (exchange, &keys),
        &letter,
        &properties,
        &mut prompt,
    ) {
        Some(delay) if prompt.is_empty() => delay.add(round, &letter, now, origin),
        _ => round.add(&letter, now, &properties, origin),
    };

    round.send_to(number, &image, &targets, key);
    let first_visits = targets
        .iter()
        .filter(|target| !is_return(&image, deaths(headers.table()).take(own_deaths), target));
    round.first_visits.extend(first_visits.map(|&target| (target.id, target.clone())));
    crate::metrics::DEAD_LETTERS
        .fetch_add(owed.is_empty().into(), std::sync::atomic::Ordering::Relaxed);
    Outcome::Added(number)
}

/// Whether a letter returns to a queue that it has left, and so shows nobody anything new. That does not hold if the queue
/// was declared anew, and has lost the denials of the queues that the letter had passed before.
fn is_return<'a>(
    image: &broker::Image,
    deaths: impl Iterator<Item = Table<'a>>,
    target: &Queue,
) -> bool {
    let name = &target.declared.name;
    let mut queues = deaths.filter_map(|death| death.get("queue")?.as_text());
    if !queues.any(|queue| *queue == *name.local) {
        return false;
    }

    let sources = image.policy().acls().copies().sources_of(&topic_of(&name.host, &name.local));
    queues
        .all(|earlier| *earlier == *name.local || sources.contains(&*topic_of(&name.host, earlier)))
}

/// The entries of `x-death`, the newest first.
fn deaths(headers: Table<'_>) -> impl Iterator<Item = Table<'_>> {
    headers
        .get("x-death")
        .into_iter()
        .flat_map(Value::items)
        .filter_map(|it| if let Value::Table(it) = it { Some(it) } else { None })
}

fn is_death_in(death: &Table<'_>, (queue, cause): (&Queue, Cause)) -> bool {
    death.get("queue") == Some(Value::text(&queue.declared.name.local))
        && death.get("reason") == Some(Value::text(cause.name()))
}

/// [`Message::deaths`] after one more.
fn deaths_after(message: &Message<'_>, death: (&Queue, Cause)) -> usize {
    let mut own = deaths(message.parsed().headers.unwrap_or_default()).take(message.deaths);
    message.deaths.saturating_add((!own.any(|it| is_death_in(&it, death))).into())
}

/// Whether a message was in a queue before, and no client has published or rejected it since.
fn is_circle(headers: Table<'_>, own: usize, queue: &str) -> bool {
    let mut by_itself = deaths(headers)
        .take(own)
        .take_while(|it| it.get("reason") != Some(Value::text(Cause::Rejected.name())));
    by_itself.any(|it| it.get("queue") == Some(Value::text(queue)))
}

fn headers_after(
    message: &Message<'_>,
    queue: &Queue,
    cause: Cause,
    now: Timestamp,
) -> TableBuilder {
    let properties = message.parsed();
    let old = properties.headers.unwrap_or_default();
    let name = Value::text(&queue.declared.name.local);
    let reason = Value::text(cause.name());
    let is_same = |it: &Table<'_>| is_death_in(it, (queue, cause));

    let mut death = TableBuilder::default();
    let mut keys = TableBuilder::default();
    let mut all = TableBuilder::default();
    if let Some(earlier) = deaths(old).find(is_same) {
        let count = earlier.get("count").and_then(Value::as_integer).unwrap_or(0).saturating_add(1);
        death = earlier
            .filter(|it| it.0 != b"count")
            .chain([(&b"count"[..], Value::long(count))])
            .collect();
    } else {
        keys_of(message.key, &properties).into_iter().for_each(|it| _ = keys.push(Value::text(it)));
        death
            .put("count", Value::long(1))
            .put("reason", reason)
            .put("queue", name)
            .put("time", Value::Time((now.0 / 1_000).unsigned_abs()));
        death.put("exchange", Value::text(message.exchange)).put("routing-keys", keys.array());
        properties
            .expiration
            .into_iter()
            .for_each(|it| _ = death.put("original-expiration", Value::Text(it)));
    }

    [death.table()]
        .into_iter()
        .chain(deaths(old).filter(|it| !is_same(it)))
        .for_each(|it| _ = all.push(Value::Table(it)));

    let is_replaced = |header: &[u8]| {
        header == b"x-death"
            || header.starts_with(b"x-last-death-")
            || header == b"BCC"
            || (header == b"CC" && queue.rules.dead_letter_key.is_some())
    };

    let mut headers: TableBuilder = old.filter(|it| !is_replaced(it.0)).collect();
    headers.put("x-death", all.array());
    for (field, value) in
        [("exchange", Value::text(message.exchange)), ("queue", name), ("reason", reason)]
    {
        let first = format!("x-first-death-{field}");
        if old.get(&first).is_none() {
            headers.put(first, value);
        }
        headers.put(format!("x-last-death-{field}"), value);
    }
    headers
}
