//! Publishes the messages that a queue discards to its dead-letter exchange, with RabbitMQ's
//! headers.
//!
//! A record is finished only after all target queues have its dead letter. So a failover can repeat
//! a dead letter, but loses none.

use std::sync::Arc;

use broker::Partition;
use broker::activity::drops::DropDetails;
use broker::entries::{Entry, RecordWindow};
use broker::read::Isolation;
use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, Table, TableBuilder, Value};
use gateway::limits::PACKED_BYTES_MAX;
use messages::{ORIGINAL_ID_HEADER, full_message_id};
use records::stamps::{DEAD_LETTER_SOURCES, dead_letter_sources};
use records::{Offset, Timestamp};

use super::delays::Delay;
use super::publish_batch::{
    MissCause, MissedCopy, PublishBatch, StoreResult, route_message, routing_keys,
    validate_routing_keys,
};
use super::queue_manager::QueueManager;
use super::route_acls::RouteAclCheck;
use crate::message::Message;
use crate::metrics::DropReason;
use crate::naming::queue_topic_name;

/// Why a queue discards a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeadLetterCause {
    Rejected,
    Expired,
    Full,
    DeliveryLimit,
}

/// A record that a dispatcher has discarded, and whose dead letter is not stored yet.
#[derive(Debug)]
pub(crate) struct DeadLetter {
    pub offset: Offset,
    pub priority_level: usize,
    pub cause: DeadLetterCause,
    pub delivery_count: i16,
    /// The ids of the queues that still lack the dead letter. Empty before the first attempt.
    pub missing_queues: Vec<u64>,
    /// An earlier attempt was rejected by a topic, an ACL or a policy.
    pub was_rejected: bool,
}

impl DeadLetterCause {
    /// Returns the cause as RabbitMQ names it in the header `x-death`.
    fn name(self) -> &'static str {
        match self {
            DeadLetterCause::Rejected => "rejected",
            DeadLetterCause::Expired => "expired",
            DeadLetterCause::Full => "maxlen",
            DeadLetterCause::DeliveryLimit => "delivery_limit",
        }
    }

    /// Records in the metrics that the message at `offset` was dropped for this cause, without
    /// becoming a dead letter.
    pub(crate) fn count_dropped(self, partition: &Partition, offset: Offset) {
        let id = partition.id();
        let details = DropDetails {
            topic: Some(&id.topic),
            partition_offset: Some((id.index, offset.0)),
            detail: "",
        };
        let reason = match self {
            DeadLetterCause::Rejected => DropReason::Rejected,
            DeadLetterCause::Expired => DropReason::Expired,
            DeadLetterCause::Full => DropReason::Full,
            DeadLetterCause::DeliveryLimit => DropReason::DeliveryLimit,
        };
        reason.record_drops(1, details);
    }
}

/// What [`route_dead_letter`] has done with a dead letter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeadLetterOutcome {
    /// The dead letter has this record index in the publish batch.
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
pub(crate) struct DeadLetterAttempt {
    pub finished: Vec<DeadLetter>,
    /// The dead letters for the next attempt, in their order.
    pub to_retry: Vec<DeadLetter>,
    /// The dead letters that can be stored only after a change of a setting, an ACL or a policy.
    pub rejected: Vec<DeadLetter>,
    /// The dead letters for which no queue is bound. Only the last attempt before a deletion fills
    /// this. Others put them in `to_retry`.
    pub unroutable: Vec<DeadLetter>,
    /// The dead letters without an at-least-once guarantee whose exchange a policy has removed.
    /// Their messages become ready again.
    pub orphaned: Vec<DeadLetter>,
    /// Some of `rejected` are denied by an ACL, or are retained for an at-least-once policy that
    /// has ended.
    pub has_protected: bool,
    /// Some dead letters have an at-least-once guarantee, but are unroutable or rejected by a
    /// topic.
    pub has_undeliverable: bool,
    pub has_failed: bool,
    pub is_last_attempt: bool,
}

/// Makes one attempt to publish `dead_letters` to the dead-letter exchange of `queue`, as many from
/// the front as fit in one batch. Returns them sorted by what has to happen next.
///
/// A dead letter normally waits for a target queue that is full. In the last attempt before the
/// source queue is deleted, it exceeds the target's limit instead.
pub(crate) async fn publish_dead_letters(
    queue_manager: Arc<QueueManager>,
    queue: Arc<Queue>,
    partition: Arc<Partition>,
    mut dead_letters: Vec<DeadLetter>,
    is_last_attempt: bool,
) -> DeadLetterAttempt {
    let mut publish_batch = PublishBatch::default();
    let mut window = RecordWindow::default();
    let mut outcomes = Vec::new();
    publish_batch.ignores_queue_limits = is_last_attempt;
    for dead_letter in &dead_letters {
        if !window.offsets.contains(&dead_letter.offset) {
            let fetched = queue_manager
                .internal_client
                .replicas
                .read_entries(&partition, dead_letter.offset, Isolation::Committed)
                .await;
            let Some(fetched) = fetched
                .ok()
                .filter(|fetched| fetched.offsets.contains(&dead_letter.offset))
            else {
                break;
            };
            window = fetched;
        }

        // The headers of KIP-1191, for `walser dlq`.
        let origin_headers = [
            ("__dlq.errors.topic", partition.id().topic.to_string()),
            ("__dlq.errors.partition", partition.id().index.to_string()),
            ("__dlq.errors.offset", dead_letter.offset.to_string()),
            (
                "__dlq.errors.delivery.count",
                dead_letter.delivery_count.to_string(),
            ),
            ("__dlq.errors.message", dead_letter.cause.name().to_owned()),
        ];

        let entry = window
            .first_at_or_after(dead_letter.offset)
            .filter(|entry| entry.offset == dead_letter.offset);
        outcomes.push(entry.map_or(DeadLetterOutcome::Dropped, |entry| {
            let topic_partition = (&*partition.id().topic, partition.id().index);
            let message_id = full_message_id(
                &entry.record(),
                topic_partition,
                entry.offset.0,
                entry.timestamp.0,
            );
            let origin_headers = [
                &origin_headers[..],
                &[(ORIGINAL_ID_HEADER, message_id.into_owned())],
            ]
            .concat();
            route_dead_letter(
                &queue_manager,
                &mut publish_batch,
                &queue,
                entry,
                dead_letter.cause,
                &dead_letter.missing_queues,
                &origin_headers,
            )
        }));
        if publish_batch.memory_bytes() >= PACKED_BYTES_MAX {
            break;
        }
    }

    drop(window);
    if extend_deny_acls_to_targets(&queue_manager, &queue, &publish_batch)
        .await
        .is_err()
    {
        return DeadLetterAttempt {
            to_retry: dead_letters,
            has_failed: true,
            is_last_attempt,
            ..DeadLetterAttempt::default()
        };
    }

    let untried = dead_letters.split_off(outcomes.len());
    // Messages below this offset keep the guarantee of an at-least-once policy that has ended.
    let retained_end = queue_manager
        .node()
        .image()
        .topology()
        .retained_dead_letters_end(queue.topic, partition.id().index);
    let StoreResult {
        missed: mut all_missed_copies,
        error,
        ..
    } = publish_batch
        .store(queue_manager.clone())
        .await
        .check_for_recoveries(&queue_manager);
    all_missed_copies.sort_unstable_by_key(|copy| copy.record_index);

    let has_exchange = queue.arguments.dead_letter_exchange.is_some();
    let is_at_least_once = queue.arguments.is_at_least_once();
    let needs_binding =
        |outcome: &DeadLetterOutcome| *outcome == DeadLetterOutcome::Unroutable && is_at_least_once;
    let has_failed = all_missed_copies
        .iter()
        .any(|copy| copy.cause != MissCause::Rejected)
        || outcomes.is_empty()
        || (!is_last_attempt && outcomes.iter().any(needs_binding));
    let mut attempt = DeadLetterAttempt {
        has_failed,
        is_last_attempt,
        ..DeadLetterAttempt::default()
    };
    for (mut dead_letter, outcome) in dead_letters.into_iter().zip(outcomes) {
        let awaits_binding = needs_binding(&outcome);
        let is_retained = outcome == DeadLetterOutcome::Unroutable
            && !awaits_binding
            && dead_letter.offset.0 < retained_end;
        if is_retained || outcome == DeadLetterOutcome::Denied {
            dead_letter.was_rejected = true;
            attempt.has_protected = true;
            attempt.rejected.push(dead_letter);
            continue;
        }
        if outcome == DeadLetterOutcome::Unroutable && !has_exchange {
            attempt.orphaned.push(dead_letter);
            continue;
        }

        let missed_copies = match outcome {
            DeadLetterOutcome::Added(record_index) => {
                missed_copies_of(&all_missed_copies, record_index)
            }
            _ if awaits_binding => &[],
            _ => {
                dead_letter
                    .cause
                    .count_dropped(&partition, dead_letter.offset);
                &[]
            }
        };
        dead_letter.missing_queues = missed_copies.iter().map(|copy| copy.queue_id).collect();
        let is_rejected = !missed_copies.is_empty()
            && missed_copies
                .iter()
                .all(|copy| copy.cause == MissCause::Rejected);
        let is_guaranteed = is_at_least_once || dead_letter.offset.0 < retained_end;
        attempt.has_undeliverable |= awaits_binding || (is_rejected && is_guaranteed);

        if missed_copies.is_empty() && !awaits_binding {
            attempt.finished.push(dead_letter);
        } else if is_rejected {
            if !dead_letter.was_rejected {
                dead_letter.was_rejected = true;
                tracing::warn!(
                    topic = &*partition.id().topic,
                    offset = dead_letter.offset.0,
                    error = error.as_ref().map(|error| &*error.message),
                    "a topic refuses a dead letter; its message waits, and counts as unacknowledged"
                );
            }
            attempt.rejected.push(dead_letter);
        } else if is_last_attempt && awaits_binding {
            attempt.unroutable.push(dead_letter);
        } else {
            attempt.to_retry.push(dead_letter);
        }
    }

    attempt.to_retry.extend(untried);
    attempt
}

/// Returns the entries of `missed` for one message. `missed` is sorted by record index.
fn missed_copies_of(missed: &[MissedCopy], record_index: i32) -> &[MissedCopy] {
    let start = missed.partition_point(|copy| copy.record_index < record_index);
    let end = missed.partition_point(|copy| copy.record_index <= record_index);
    &missed[start..end]
}

/// Extends the ACLs that deny reading `source` to the queues that get its dead letters in this
/// batch. Otherwise a denied user could read the messages there.
async fn extend_deny_acls_to_targets(
    queue_manager: &QueueManager,
    source: &Queue,
    publish_batch: &PublishBatch,
) -> gateway::Result<()> {
    let topic = |queue: &Queue| {
        queue_topic_name(&queue.declaration.name.host, &queue.declaration.name.local)
    };
    for target in publish_batch.new_dead_letter_targets.values() {
        queue_manager
            .node()
            .protect_copies(&topic(source), &topic(target))
            .await?;
    }
    Ok(())
}

/// Dead-letters the new messages that full queues with `reject-publish-dlx` have rejected.
/// `rejected` has each encoded record with its queue. A failure is not retried, because the
/// publisher learns of the rejection in any case.
pub(crate) async fn dead_letter_overflow(
    queue_manager: &Arc<QueueManager>,
    rejected: Vec<(Arc<Queue>, Bytes)>,
) {
    let timestamp = Timestamp(queue_manager.internal_client.message_timestamp_ms());
    let mut publish_batch = PublishBatch::default();
    let mut rejected = rejected.into_iter().peekable();

    while let Some((queue, bytes)) = rejected.next() {
        // The record was never stored in the full queue, so it has no offset.
        let entry = Entry {
            offset: Offset::ZERO,
            timestamp,
            bytes,
        };
        let outcome = route_dead_letter(
            queue_manager,
            &mut publish_batch,
            &queue,
            &entry,
            DeadLetterCause::Full,
            &[],
            &[],
        );
        if !matches!(outcome, DeadLetterOutcome::Added(_)) {
            DropReason::record_rejected_by_full_queue(1, &queue.declaration.name);
        }

        // A batch has dead letters of only one queue, because that queue's deny ACLs have to follow
        // them.
        let is_last_of_queue = rejected.peek().is_none_or(|(next, _)| next.id != queue.id);
        if is_last_of_queue || publish_batch.memory_bytes() >= PACKED_BYTES_MAX {
            let complete_batch = std::mem::take(&mut publish_batch);
            if extend_deny_acls_to_targets(queue_manager, &queue, &complete_batch)
                .await
                .is_ok()
            {
                complete_batch.store(queue_manager.clone()).await;
            } else {
                DropReason::record_rejected_by_full_queue(
                    complete_batch.builder.record_count().unsigned_abs() as usize,
                    &queue.declaration.name,
                );
            }
        }
    }
}

/// Builds the dead letter for a record of `queue`, routes it through the queue's dead-letter
/// exchange, and adds it to `publish_batch`.
///
/// `missing_queues` has the ids of the queues that an earlier attempt has missed, and
/// `origin_headers` has extra headers for the record.
fn route_dead_letter(
    queue_manager: &QueueManager,
    publish_batch: &mut PublishBatch,
    queue: &Queue,
    entry: &Entry,
    cause: DeadLetterCause,
    missing_queues: &[u64],
    origin_headers: &[(&str, String)],
) -> DeadLetterOutcome {
    let image = queue_manager.node().image();
    let queue_name = &queue.declaration.name;
    let now = Timestamp(queue_manager.internal_client.message_timestamp_ms());
    let Some(exchange) = queue
        .arguments
        .dead_letter_exchange
        .as_ref()
        .and_then(|exchange_name| image.topology().exchange(&queue_name.host, exchange_name))
    else {
        return DeadLetterOutcome::Unroutable;
    };

    let original = Message::from_record(&entry.record(), entry.timestamp, &queue_name.local);
    let broker_death_count = next_broker_death_count(&original, queue, cause);
    let headers = dead_letter_headers(&original, queue, cause, now);
    let key = queue
        .arguments
        .dead_letter_key
        .as_deref()
        .unwrap_or(original.key);
    let properties = Properties {
        headers: Some(headers.table()),
        expiration: None,
        ..original.parsed_properties()
    };
    // The `BCC` routing keys are stored encrypted. A dead-letter routing key of the queue replaces
    // them too.
    let encrypted_bcc = if queue.arguments.dead_letter_key.is_none() {
        original.encrypted_bcc
    } else {
        None
    };
    let decrypted_bcc = encrypted_bcc
        .map(|encrypted| super::bcc_encryption::decrypt_bcc_keys(image.topology(), encrypted));
    let bcc_properties = decrypted_bcc
        .as_ref()
        .and_then(|encoded| Properties::parse(encoded).ok())
        .unwrap_or_default();

    // A Kafka producer can put any routing keys into a record. If they are invalid, only the main
    // key is used.
    let keys = Some(
        [
            &routing_keys(key, &properties)[..],
            &routing_keys(key, &bcc_properties)[1..],
        ]
        .concat(),
    )
    .filter(|keys| validate_routing_keys(keys).is_ok())
    .unwrap_or_else(|| vec![key]);
    let mut targets = route_message(image.topology(), exchange, &keys, &properties, original.jms);
    if targets.is_empty() {
        return DeadLetterOutcome::Unroutable;
    }

    let route_check = RouteAclCheck {
        queue_manager,
        topology: image.topology(),
        exchange,
        routing_keys: &keys,
        properties: &properties,
        jms: original.jms,
    };

    if let Err(denial) = route_check.check_dead_letter(queue) {
        broker::refusals::record_limit_hit(
            "amqp",
            &format_args!(
                "a dead letter of queue {queue_name} waits, because of the ACL '{denial}'"
            ),
        );
        return DeadLetterOutcome::Denied;
    }

    let history = DeathHistory {
        headers: headers.table(),
        added_by_broker: broker_death_count,
    };
    targets.retain(|target| !history.forms_cycle_with(&target.declaration.name.local));
    // A retry goes only to the queues that were missed. If those are gone, it goes to all that are
    // bound now, and some may get a duplicate.
    if targets
        .iter()
        .any(|target| missing_queues.contains(&target.id))
    {
        targets.retain(|target| missing_queues.contains(&target.id));
    }
    if targets.is_empty() {
        return DeadLetterOutcome::Dropped;
    }

    let dead_letter = Message {
        exchange: &exchange.name.local,
        key,
        properties: properties.encode().into(),
        broker_death_count,
        encrypted_bcc,
        ..original.clone()
    };

    let sources = dead_letter_sources(
        &queue_topic_name(&queue_name.host, &queue_name.local),
        entry.record().headers,
    );
    let origin_headers = &[origin_headers, &[(DEAD_LETTER_SOURCES, sources)]].concat();

    // A dead letter is one record of the batch. So it is delayed only if the delay applies to all
    // its queues.
    let mut undelayed = targets.clone();
    let record_index = match Delay::split_off_delayed(
        image.topology(),
        exchange,
        &keys,
        &dead_letter,
        &properties,
        &mut undelayed,
    ) {
        Some(delay) if undelayed.is_empty() => {
            delay.add_to_batch(publish_batch, &dead_letter, now, origin_headers)
        }
        _ => publish_batch.push_message(&dead_letter, now, &properties, origin_headers),
    };

    publish_batch.add_target_queues(record_index, &image, &targets, key);
    let new_targets = targets
        .iter()
        .filter(|target| !returns_to_earlier_queue(&image, history.broker_entries(), target));
    publish_batch
        .new_dead_letter_targets
        .extend(new_targets.map(|&target| (target.id, target.clone())));
    let is_first_attempt = missing_queues.is_empty();
    crate::metrics::DEAD_LETTERS.fetch_add(
        is_first_attempt.into(),
        std::sync::atomic::Ordering::Relaxed,
    );
    DeadLetterOutcome::Added(record_index)
}

/// Whether a dead letter returns to a queue that it has been in before, and so reveals nothing new
/// to that queue's consumers. `deaths` are the entries of its `x-death` header, the newest first.
///
/// The result is false if `target` was declared anew, and has lost the deny ACLs that it had
/// inherited from the message's earlier queues.
fn returns_to_earlier_queue<'a>(
    image: &broker::Image,
    deaths: impl Iterator<Item = Table<'a>>,
    target: &Queue,
) -> bool {
    let name = &target.declaration.name;
    let mut visited_queues = deaths.filter_map(|death| death.get("queue")?.as_text());
    if !visited_queues.any(|queue| *queue == *name.local) {
        return false;
    }

    let inherited_acl_sources = image
        .policy()
        .acls()
        .copy_sources()
        .sources_of(&queue_topic_name(&name.host, &name.local));
    visited_queues.all(|earlier_queue| {
        *earlier_queue == *name.local
            || inherited_acl_sources.contains(&*queue_topic_name(&name.host, earlier_queue))
    })
}

/// The entries of `x-death`, the newest first.
fn x_death_entries(headers: Table<'_>) -> impl Iterator<Item = Table<'_>> {
    headers
        .get("x-death")
        .into_iter()
        .flat_map(Value::items)
        .filter_map(|item| {
            if let Value::Table(entry) = item {
                Some(entry)
            } else {
                None
            }
        })
}

/// Whether an entry of `x-death` is for this queue and this cause.
fn matches_death(death: &Table<'_>, queue: &Queue, cause: DeadLetterCause) -> bool {
    death.get("queue") == Some(Value::text(&queue.declaration.name.local))
        && death.get("reason") == Some(Value::text(cause.name()))
}

/// Returns how many entries of `x-death` the broker has added, once `queue` has dead-lettered the
/// message. A repeated death adds no entry.
fn next_broker_death_count(message: &Message<'_>, queue: &Queue, cause: DeadLetterCause) -> usize {
    let headers = message.parsed_properties().headers.unwrap_or_default();
    let history = DeathHistory {
        headers,
        added_by_broker: message.broker_death_count,
    };
    let is_repeated = history
        .broker_entries()
        .any(|death| matches_death(&death, queue, cause));
    if is_repeated {
        message.broker_death_count
    } else {
        message.broker_death_count.saturating_add(1)
    }
}

/// The `x-death` header of a message.
#[derive(Clone, Copy)]
struct DeathHistory<'a> {
    headers: Table<'a>,
    /// How many of the newest entries the broker has added since a client last published the
    /// message.
    added_by_broker: usize,
}

impl<'a> DeathHistory<'a> {
    fn broker_entries(self) -> impl Iterator<Item = Table<'a>> {
        x_death_entries(self.headers).take(self.added_by_broker)
    }

    /// Whether dead-lettering to `queue` would loop without a client ever rejecting the message.
    fn forms_cycle_with(self, queue: &str) -> bool {
        let rejected = Some(Value::text(DeadLetterCause::Rejected.name()));
        self.broker_entries()
            .take_while(|death| death.get("reason") != rejected)
            .any(|death| death.get("queue") == Some(Value::text(queue)))
    }
}

/// Builds the headers of a message's dead letter, with RabbitMQ's `x-death`, `x-first-death-*` and
/// `x-last-death-*`. A repeated death in the same queue for the same cause raises the count of its
/// `x-death` entry, and moves that entry to the front.
fn dead_letter_headers(
    message: &Message<'_>,
    queue: &Queue,
    cause: DeadLetterCause,
    now: Timestamp,
) -> TableBuilder {
    let properties = message.parsed_properties();
    let old_headers = properties.headers.unwrap_or_default();
    let queue_name = Value::text(&queue.declaration.name.local);
    let reason = Value::text(cause.name());
    let is_same_death = |entry: &Table<'_>| matches_death(entry, queue, cause);

    let mut death = TableBuilder::default();
    let mut key_list = TableBuilder::default();
    let mut x_death = TableBuilder::default();
    if let Some(earlier_death) = x_death_entries(old_headers).find(is_same_death) {
        let count = earlier_death
            .get("count")
            .and_then(Value::as_integer)
            .unwrap_or(0)
            .saturating_add(1);
        death = earlier_death
            .filter(|(field, _)| *field != b"count")
            .chain([(&b"count"[..], Value::long(count))])
            .collect();
    } else {
        for key in routing_keys(message.key, &properties) {
            key_list.push(Value::text(key));
        }
        death
            .put("count", Value::long(1))
            .put("reason", reason)
            .put("queue", queue_name)
            .put("time", Value::Time((now.0 / 1_000).unsigned_abs()));
        death
            .put("exchange", Value::text(message.exchange))
            .put("routing-keys", key_list.array());
        if let Some(expiration) = properties.expiration {
            death.put("original-expiration", Value::Text(expiration));
        }
    }

    x_death.push(Value::Table(death.table()));
    for other_death in x_death_entries(old_headers).filter(|entry| !is_same_death(entry)) {
        x_death.push(Value::Table(other_death));
    }

    let is_replaced = |header: &[u8]| {
        header == b"x-death"
            || header.starts_with(b"x-last-death-")
            || header == b"BCC"
            || (header == b"CC" && queue.arguments.dead_letter_key.is_some())
    };

    let mut headers: TableBuilder = old_headers
        .filter(|(header, _)| !is_replaced(header))
        .collect();
    headers.put("x-death", x_death.array());
    for (field, value) in [
        ("exchange", Value::text(message.exchange)),
        ("queue", queue_name),
        ("reason", reason),
    ] {
        let first_death_header = format!("x-first-death-{field}");
        if old_headers.get(&first_death_header).is_none() {
            headers.put(first_death_header, value);
        }
        headers.put(format!("x-last-death-{field}"), value);
    }
    headers
}
