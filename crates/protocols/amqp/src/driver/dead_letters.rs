//! Publishes the messages that a queue discards to its dead-letter exchange, with RabbitMQ's headers.
//!
//! A record is finished only after all target queues have its dead letter. So a failover can repeat a dead letter, but loses none.

use std::sync::Arc;

use broker::Partition;
use broker::activity::drops::DropDetails;
use broker::entries::{Entry, Window};
use broker::read::Isolation;
use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, Table, TableBuilder, Value};
use gateway::limits::PACKED_BYTES_MAX;
use messages::{FIRST_ID, full_id_of};
use records::stamps::{DEAD_LETTER_SOURCES, dead_letter_sources};
use records::{Offset, Timestamp};

use super::delays::Delay;
use super::denials::RouteCheck;
use super::round::{MissCause, MissedCopy, Report, Round, check_keys, keys_of, route};
use super::routing::Routing;
use crate::message::Message;
use crate::metrics::DropReason;
use crate::naming::topic_of;

/// Why a queue discards a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Rejected,
    Expired,
    Full,
    DeliveryLimit,
}

/// A record that a dispatcher has discarded, and whose dead letter is not stored yet.
#[derive(Debug)]
pub(crate) struct DeadLetter {
    pub offset: Offset,
    pub level: usize,
    pub cause: Cause,
    pub deliveries: i16,
    /// The ids of the queues that still lack the dead letter. Empty before the first attempt.
    pub missing_queues: Vec<u64>,
    /// An earlier attempt was refused by a topic, an ACL or a policy.
    pub was_refused: bool,
}

impl Cause {
    fn name(self) -> &'static str {
        ["rejected", "expired", "maxlen", "delivery_limit"][self as usize]
    }

    /// Counts the message at `offset` as dropped for this cause, without a dead letter.
    pub(crate) fn count_dropped(self, partition: &Partition, offset: Offset) {
        let id = partition.id();
        let about =
            DropDetails { topic: Some(&id.topic), place: Some((id.index, offset.0)), detail: "" };
        [DropReason::Rejected, DropReason::Expired, DropReason::Full, DropReason::DeliveryLimit]
            [self as usize]
            .count(1, about);
    }
}

/// What [`add`] has done with a dead letter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeadLetterOutcome {
    /// The dead letter has this number in the round.
    Added(i32),
    /// The dead-letter exchange is missing, or routes it to no queue.
    Unroutable,
    /// An ACL denies a hop of its route.
    Denied,
    /// The dead letter would loop in a cycle, or its record is deleted.
    Dropped,
}

/// The result of one attempt to publish dead letters.
#[derive(Default)]
pub(crate) struct Attempt {
    pub done: Vec<DeadLetter>,
    /// The dead letters for the next attempt, in their order.
    pub left: Vec<DeadLetter>,
    /// The dead letters that pass only after a change of a setting, an ACL or a policy.
    pub refused: Vec<DeadLetter>,
    /// The dead letters for which no queue is bound. Only the last attempt before a deletion fills this. Others put them in `left`.
    pub unroutable: Vec<DeadLetter>,
    /// The dead letters without an at-least-once guarantee whose exchange a policy has removed. Their messages become ready again.
    pub orphaned: Vec<DeadLetter>,
    /// Some of `refused` are denied by an ACL, or are retained for an at-least-once policy that has ended.
    pub has_protected: bool,
    /// Some dead letters have an at-least-once guarantee, but are unroutable or refused by a topic.
    pub has_undeliverable: bool,
    pub has_failed: bool,
    pub is_last: bool,
}

/// Makes one attempt to publish the dead letters of the records in `dead`, as many from the front as fit in one batch.
///
/// A dead letter normally waits for a target queue that is full. If the attempt `is_last` before the deletion of the source queue, it
/// exceeds the target's limit instead.
pub(crate) async fn write(
    routing: Arc<Routing>,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    mut dead: Vec<DeadLetter>,
    is_last: bool,
) -> Attempt {
    let mut round = Round::default();
    let mut window = Window::default();
    let mut outcomes = Vec::new();
    round.exceeds_limits = is_last;
    for letter in &dead {
        if !window.offsets.contains(&letter.offset) {
            let read = routing
                .remote
                .replicas
                .read_entries(&partition, letter.offset, Isolation::Committed)
                .await;
            let Some(read) = read.ok().filter(|read| read.offsets.contains(&letter.offset)) else {
                break;
            };
            window = read;
        }

        // The headers of KIP-1191, for `walser dlq`.
        let origin = [
            ("__dlq.errors.topic", partition.id().topic.to_string()),
            ("__dlq.errors.partition", partition.id().index.to_string()),
            ("__dlq.errors.offset", letter.offset.to_string()),
            ("__dlq.errors.delivery.count", letter.deliveries.to_string()),
            ("__dlq.errors.message", letter.cause.name().to_owned()),
        ];

        let entry = window.since(letter.offset).filter(|entry| entry.offset == letter.offset);
        outcomes.push(entry.map_or(DeadLetterOutcome::Dropped, |entry| {
            let place = (&*partition.id().topic, partition.id().index);
            let id = full_id_of(&entry.record(), place, entry.offset.0, entry.timestamp.0);
            let origin = [&origin[..], &[(FIRST_ID, id.into_owned())]].concat();
            add(&routing, &mut round, &queue, entry, letter.cause, &letter.missing_queues, &origin)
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
    missed.sort_unstable_by_key(|copy| copy.number);

    let has_exchange = queue.rules.dead_letter_exchange.is_some();
    let is_at_least_once = queue.rules.is_at_least_once();
    let waits = |it: &DeadLetterOutcome| *it == DeadLetterOutcome::Unroutable && is_at_least_once;
    let has_failed = missed.iter().any(|copy| copy.cause != MissCause::Refused)
        || outcomes.is_empty()
        || (!is_last && outcomes.iter().any(waits));
    let mut attempt = Attempt { has_failed, is_last, ..Attempt::default() };
    for (mut letter, outcome) in dead.into_iter().zip(outcomes) {
        let awaits_binding = waits(&outcome);
        let is_retained = outcome == DeadLetterOutcome::Unroutable
            && !awaits_binding
            && letter.offset.0 < kept_end;
        if is_retained || outcome == DeadLetterOutcome::Denied {
            letter.was_refused = true;
            attempt.has_protected = true;
            attempt.refused.push(letter);
            continue;
        }
        if outcome == DeadLetterOutcome::Unroutable && !has_exchange {
            attempt.orphaned.push(letter);
            continue;
        }

        let own_misses = match outcome {
            DeadLetterOutcome::Added(number) => misses_of(&missed, number),
            _ if awaits_binding => &[],
            _ => {
                letter.cause.count_dropped(&partition, letter.offset);
                &[]
            }
        };
        letter.missing_queues = own_misses.iter().map(|copy| copy.queue_id).collect();
        let is_refused = !own_misses.is_empty()
            && own_misses.iter().all(|copy| copy.cause == MissCause::Refused);
        let is_guaranteed = is_at_least_once || letter.offset.0 < kept_end;
        attempt.has_undeliverable |= awaits_binding || (is_refused && is_guaranteed);

        if own_misses.is_empty() && !awaits_binding {
            attempt.done.push(letter);
        } else if is_refused {
            if !letter.was_refused {
                letter.was_refused = true;
                tracing::warn!(
                    topic = &*partition.id().topic,
                    offset = letter.offset.0,
                    error = error.as_ref().map(|it| &*it.message),
                    "a topic refuses a dead letter; its message waits, and counts as unacknowledged"
                );
            }
            attempt.refused.push(letter);
        } else if is_last && awaits_binding {
            attempt.unroutable.push(letter);
        } else {
            attempt.left.push(letter);
        }
    }

    attempt.left.extend(untried);
    attempt
}

/// The missing copies of one message. `missed` is sorted by number.
fn misses_of(missed: &[MissedCopy], number: i32) -> &[MissedCopy] {
    let start = missed.partition_point(|copy| copy.number < number);
    let end = missed.partition_point(|copy| copy.number <= number);
    &missed[start..end]
}

/// Extends the ACLs that deny reading `source` to the queues that get its dead letters in this round.
async fn protect_copies(routing: &Routing, source: &Queue, round: &Round) -> gateway::Result<()> {
    let topic = |queue: &Queue| topic_of(&queue.declared.name.host, &queue.declared.name.local);
    for target in round.first_visits.values() {
        routing.node().protect_copies(&topic(source), &topic(target)).await?;
    }
    Ok(())
}

/// Dead-letters the new messages that full queues have refused. A failure is not retried, because the publisher learns of the refusal in
/// any case.
pub(crate) async fn of_overflow(routing: &Arc<Routing>, refused: Vec<(Arc<Queue>, Bytes)>) {
    let timestamp = Timestamp(routing.remote.stamp_ms());
    let mut round = Round::default();
    let mut refused = refused.into_iter().peekable();

    while let Some((queue, bytes)) = refused.next() {
        let entry = Entry { offset: Offset::ZERO, timestamp, bytes };
        let outcome = add(routing, &mut round, &queue, &entry, Cause::Full, &[], &[]);
        if !matches!(outcome, DeadLetterOutcome::Added(_)) {
            DropReason::count_refused(1, &queue.declared.name);
        }

        let is_last_of_queue = refused.peek().is_none_or(|(next, _)| next.id != queue.id);
        if is_last_of_queue || round.bytes() >= PACKED_BYTES_MAX {
            let full = std::mem::take(&mut round);
            if protect_copies(routing, &queue, &full).await.is_ok() {
                full.store(routing.clone()).await;
            } else {
                DropReason::count_refused(
                    full.batch.record_count().unsigned_abs() as usize,
                    &queue.declared.name,
                );
            }
        }
    }
}

/// Routes the dead letter of a record, and adds it to a round. `missing_queues` has the ids of the queues that an earlier attempt has
/// missed, and `origin` has extra headers for the record.
fn add(
    routing: &Routing,
    round: &mut Round,
    queue: &Queue,
    entry: &Entry,
    cause: Cause,
    missing_queues: &[u64],
    origin: &[(&str, String)],
) -> DeadLetterOutcome {
    let image = routing.node().image();
    let name = &queue.declared.name;
    let now = Timestamp(routing.remote.stamp_ms());
    let Some(exchange) = queue
        .rules
        .dead_letter_exchange
        .as_ref()
        .and_then(|it| image.topology().exchange(&name.host, it))
    else {
        return DeadLetterOutcome::Unroutable;
    };

    let old = Message::of(&entry.record(), entry.timestamp, &name.local);
    let own_deaths = deaths_after(&old, queue, cause);
    let headers = headers_after(&old, queue, cause, now);
    let key = queue.rules.dead_letter_key.as_deref().unwrap_or(old.key);
    let properties =
        Properties { headers: Some(headers.table()), expiration: None, ..old.parsed() };
    // The blind keys are those of the `BCC` header. A dead-letter key of the queue replaces them too.
    let blind_keys = if queue.rules.dead_letter_key.is_none() { old.blind_keys } else { None };
    let unsealed = blind_keys.map(|it| super::blind_keys::unseal(image.topology(), it));
    let blind = unsealed.as_ref().and_then(|it| Properties::parse(it).ok()).unwrap_or_default();

    // A Kafka producer can put any routing keys into a record. If they are invalid, only the main key is used.
    let keys = Some([&keys_of(key, &properties)[..], &keys_of(key, &blind)[1..]].concat())
        .filter(|it| check_keys(it).is_ok())
        .unwrap_or_else(|| vec![key]);
    let mut targets = route(image.topology(), exchange, &keys, &properties, old.jms);
    if targets.is_empty() {
        return DeadLetterOutcome::Unroutable;
    }

    let route_check = RouteCheck {
        routing,
        topology: image.topology(),
        exchange,
        keys: &keys,
        properties: &properties,
        jms: old.jms,
    };

    if let Err(denial) = route_check.check_dead_letter(queue) {
        broker::refusals::note(
            "amqp",
            &format_args!("a dead letter of queue {name} waits, because of the ACL '{denial}'"),
        );
        return DeadLetterOutcome::Denied;
    }

    let history = DeathHistory { headers: headers.table(), added_by_broker: own_deaths };
    targets.retain(|target| !history.forms_cycle_with(&target.declared.name.local));
    // A retry goes only to the queues that were missed. If those are gone, it goes to all that are bound now, and some may get a
    // duplicate.
    if targets.iter().any(|it| missing_queues.contains(&it.id)) {
        targets.retain(|it| missing_queues.contains(&it.id));
    }
    if targets.is_empty() {
        return DeadLetterOutcome::Dropped;
    }

    let letter = Message {
        exchange: &exchange.name.local,
        key,
        properties: properties.encode().into(),
        deaths: own_deaths,
        blind_keys,
        ..old.clone()
    };

    let sources = dead_letter_sources(&topic_of(&name.host, &name.local), entry.record().headers);
    let origin = &[origin, &[(DEAD_LETTER_SOURCES, sources)]].concat();

    // A dead letter is one record of the round. So it is delayed only if the delay applies to all its queues.
    let mut undelayed = targets.clone();
    let number =
        match Delay::split(image.topology(), exchange, &keys, &letter, &properties, &mut undelayed)
        {
            Some(delay) if undelayed.is_empty() => delay.add(round, &letter, now, origin),
            _ => round.add(&letter, now, &properties, origin),
        };

    round.send_to(number, &image, &targets, key);
    let first_visits =
        targets.iter().filter(|target| !is_return(&image, history.added_by_broker(), target));
    round.first_visits.extend(first_visits.map(|&target| (target.id, target.clone())));
    let is_first_attempt = missing_queues.is_empty();
    crate::metrics::DEAD_LETTERS
        .fetch_add(is_first_attempt.into(), std::sync::atomic::Ordering::Relaxed);
    DeadLetterOutcome::Added(number)
}

/// Whether a dead letter returns to a queue that it has been in before, and so reveals nothing new to that queue's readers.
///
/// That does not hold if `target` was declared anew, and has lost the read denials of the queues that the message had passed earlier.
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

/// Whether an entry of `x-death` is for this queue and this cause.
fn is_death_in(death: &Table<'_>, queue: &Queue, cause: Cause) -> bool {
    death.get("queue") == Some(Value::text(&queue.declared.name.local))
        && death.get("reason") == Some(Value::text(cause.name()))
}

/// The value of [`Message::deaths`] once `queue` has dead-lettered the message. A repeated death adds no entry.
fn deaths_after(message: &Message<'_>, queue: &Queue, cause: Cause) -> usize {
    let headers = message.parsed().headers.unwrap_or_default();
    let history = DeathHistory { headers, added_by_broker: message.deaths };
    let is_repeated = history.added_by_broker().any(|death| is_death_in(&death, queue, cause));
    if is_repeated { message.deaths } else { message.deaths.saturating_add(1) }
}

/// The `x-death` header of a message.
#[derive(Clone, Copy)]
struct DeathHistory<'a> {
    headers: Table<'a>,
    /// How many of the newest entries the broker has added since a client last published the message.
    added_by_broker: usize,
}

impl<'a> DeathHistory<'a> {
    fn added_by_broker(self) -> impl Iterator<Item = Table<'a>> {
        deaths(self.headers).take(self.added_by_broker)
    }

    /// Whether dead-lettering to `queue` would loop without a client ever rejecting the message.
    fn forms_cycle_with(self, queue: &str) -> bool {
        let rejected = Some(Value::text(Cause::Rejected.name()));
        self.added_by_broker()
            .take_while(|death| death.get("reason") != rejected)
            .any(|death| death.get("queue") == Some(Value::text(queue)))
    }
}

/// The headers of a message's dead letter, with RabbitMQ's `x-death`, `x-first-death-*` and `x-last-death-*`.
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
    let is_same = |it: &Table<'_>| is_death_in(it, queue, cause);

    let mut death = TableBuilder::default();
    let mut keys = TableBuilder::default();
    let mut all = TableBuilder::default();
    if let Some(earlier) = deaths(old).find(is_same) {
        let count = earlier.get("count").and_then(Value::as_integer).unwrap_or(0).saturating_add(1);
        death = earlier
            .filter(|(field, _)| *field != b"count")
            .chain([(&b"count"[..], Value::long(count))])
            .collect();
    } else {
        for key in keys_of(message.key, &properties) {
            keys.push(Value::text(key));
        }
        death
            .put("count", Value::long(1))
            .put("reason", reason)
            .put("queue", name)
            .put("time", Value::Time((now.0 / 1_000).unsigned_abs()));
        death.put("exchange", Value::text(message.exchange)).put("routing-keys", keys.array());
        if let Some(expiration) = properties.expiration {
            death.put("original-expiration", Value::Text(expiration));
        }
    }

    all.push(Value::Table(death.table()));
    for other in deaths(old).filter(|it| !is_same(it)) {
        all.push(Value::Table(other));
    }

    let is_replaced = |header: &[u8]| {
        header == b"x-death"
            || header.starts_with(b"x-last-death-")
            || header == b"BCC"
            || (header == b"CC" && queue.rules.dead_letter_key.is_some())
    };

    let mut headers: TableBuilder = old.filter(|(header, _)| !is_replaced(header)).collect();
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
