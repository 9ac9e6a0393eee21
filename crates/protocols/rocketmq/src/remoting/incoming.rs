//! Checks a send, and converts its messages to a batch. The headers are those that the gRPC front
//! end writes, and those of [`super::system_headers`].

use std::borrow::Cow;
use std::sync::Arc;

use broker::TopicImage;
use broker::access::Action;
use broker::groups::delay::DELIVER_AT;
use broker::groups::delay::limits::DELAY_MS_MAX;
use bytes::Bytes;
use gateway::Kind as Failure;
use messages::{
    BORN_HEADER, FLAG_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, OWNER_HEADER,
    PRODUCER_GROUP_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, owner_hash,
};
use records::{BatchBuilder, Codec, Timestamp};

use super::call::{AuthorizedTopic, Call};
use super::client::Role;
use super::error::{Code, Result};
use super::limits::{
    BATCH_MESSAGES_MAX, DEFAULT_QUEUES_MAX, PROPERTIES_MAX, SENT_PROPERTY_BYTES_MAX,
};
use super::request_code;
use super::system_headers;
use super::wire::{self, ProducerMessage};
use crate::driver::rpc::CheckerSupport;
use crate::limits::{BODY_BYTES_MAX, FIRST_CHECK_MS, FIRST_CHECK_MS_MAX, ID_BYTES_MAX};
use crate::message::encoding::is_reserved_header;
use crate::names::{DEAD_LETTER_PREFIX, create_topic_request};

/// The delay of each level, from 1 on.
const DELAY_LEVEL_SECONDS: [i64; 18] = [
    1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1_200, 1_800, 3_600, 7_200,
];

pub(crate) const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";

/// Whether a RocketMQ message property is meant for the broker or the client library, and not for
/// the application. No record header of this name is stored or delivered.
pub(crate) fn is_system_property(name: &str) -> bool {
    matches!(
        name,
        "UNIQ_KEY"
            | "TAGS"
            | "KEYS"
            | "WAIT"
            | "CLUSTER"
            | "MSG_REGION"
            | "TRACE_ON"
            | "MIN_OFFSET"
            | "MAX_OFFSET"
            | "CONSUME_START_TIME"
            | "DELAY"
            | "TIMER_DELAY_SEC"
            | "TIMER_DELAY_MS"
            | "TIMER_DELIVER_MS"
            | "TRAN_MSG"
            | "PGROUP"
            | "CHECK_IMMUNITY_TIME_IN_SECONDS"
            | "RETRY_TOPIC"
            | "ORIGIN_MESSAGE_ID"
            | "RECONSUME_TIME"
            | "MAX_RECONSUME_TIMES"
            | "REAL_TOPIC"
            | "REAL_QID"
            | "TRACE_CONTEXT"
            | "__SHARDINGKEY"
            | "__transactionId__"
            | "WALSER_EMPTY"
    )
}

/// The fields of a send, by their long names and their short ones.
#[derive(Clone, Copy)]
pub(crate) struct SendField(&'static str, &'static str);

impl SendField {
    pub(crate) const GROUP: SendField = SendField("producerGroup", "a");
    pub(crate) const TOPIC: SendField = SendField("topic", "b");
    pub(crate) const DEFAULT_QUEUES: SendField = SendField("defaultTopicQueueNums", "d");
    pub(crate) const QUEUE: SendField = SendField("queueId", "e");
    pub(crate) const SYSTEM_FLAG: SendField = SendField("sysFlag", "f");
    pub(crate) const BORN_TIMESTAMP: SendField = SendField("bornTimestamp", "g");
    pub(crate) const FLAG: SendField = SendField("flag", "h");
    pub(crate) const PROPERTIES: SendField = SendField("properties", "i");
    pub(crate) const RECONSUME_TIMES: SendField = SendField("reconsumeTimes", "j");
    pub(crate) const MAX_RECONSUME_TIMES: SendField = SendField("maxReconsumeTimes", "l");
    const IS_BATCH: SendField = SendField("batch", "m");

    /// The field's name in this request: the long one (`self.0`) in the first versions of the send
    /// requests, and the one-letter one (`self.1`) in later versions.
    pub(crate) fn name(self, call: &Call) -> &'static str {
        if matches!(
            call.request.code,
            request_code::SEND_MESSAGE | request_code::SEND_REPLY_MESSAGE
        ) {
            self.0
        } else {
            self.1
        }
    }

    /// The value of the field in a request, or an empty string if it is missing.
    pub(crate) fn value(self, call: &Call) -> &str {
        call.request.fields.get(self.name(call)).unwrap_or_default()
    }

    pub(crate) fn parse<T: std::str::FromStr>(self, call: &Call) -> Result<Option<T>> {
        call.parse_optional_field(self.name(call))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendKind {
    Normal,
    /// With the time of its delivery.
    Delayed(i64),
    Transactional {
        check_after_ms: i64,
    },
    /// A consumer sends a message that has failed to its group's retry topic.
    Retry,
}

/// The messages of a send.
pub(crate) struct IncomingSend {
    pub topic: AuthorizedTopic,
    pub queue_id: i32,
    pub batch: Bytes,
    pub count: usize,
    pub kind: SendKind,
}

impl IncomingSend {
    /// Returns the topic and the partition for the messages. Creates the topic if it is missing and
    /// automatic creation is on.
    pub(crate) async fn resolve_partition(&self, call: &Call) -> Result<(Arc<TopicImage>, i32)> {
        let topic = match call.gateway().image().topic(&self.topic.name) {
            Some(topic) => topic.clone(),
            None => Box::pin(self.create_topic(call)).await?,
        };
        // A producer's route may be that of the default topic, which has other queues.
        let partition_count = i32::try_from(topic.partitions.len()).unwrap_or(1).max(1);
        Ok((topic, self.queue_id.rem_euclid(partition_count)))
    }

    /// Creates the missing topic of a send, if the broker creates topics automatically. The client
    /// proposes the number of queues.
    async fn create_topic(&self, call: &Call) -> Result<Arc<TopicImage>> {
        let gateway = call.gateway();
        let name: &str = &self.topic.name;
        Code::NoTopic.ensure(
            gateway.config().auto_create_topics_enable,
            format_args!("there is no topic {name}"),
        )?;

        // RocketMQ's clients propose 4 queues by default.
        let queues = SendField::DEFAULT_QUEUES
            .parse(call)?
            .unwrap_or(4)
            .clamp(1, DEFAULT_QUEUES_MAX);
        let created = if SendField::TOPIC.value(call).starts_with(DEAD_LETTER_PREFIX) {
            call.agent.create_dead_letter_topic(name).await
        } else {
            call.agent
                .get_or_create_topic(create_topic_request(name, Some(queues)))
                .await
        };
        created.map_err(|error| match error.kind {
            Failure::Denied | Failure::Unavailable => error.into(),
            _ => Code::NoTopic.with_message(format_args!(
                "cannot create the topic {name}: {}",
                error.message
            )),
        })
    }
}

/// Validates a send request, decompresses its body, and converts its message or its batch of
/// messages to a Kafka record batch.
pub(crate) fn decode_send(call: &Call) -> Result<IncomingSend> {
    let topic = call.authorized_topic(SendField::TOPIC.value(call), Action::Write)?;
    let system_flag = SendField::SYSTEM_FLAG.parse(call)?.unwrap_or(0);
    let now_ms = call.gateway().env().clock.wall_ms();
    let body = wire::unpack(&call.request.body, system_flag, BODY_BYTES_MAX);
    let body = body.ok_or_else(|| {
        Code::Illegal.limit_error("the body has over 4 MiB, or cannot be unpacked")
    })?;

    let mut batch = BatchBuilder::new(Codec::None);
    let mut count = 0;
    let mut kind = SendKind::Normal;
    if call.request.code == request_code::SEND_BATCH_MESSAGE
        || SendField::IS_BATCH.value(call) == "true"
    {
        let mut rest = &*body;
        // An empty batch enters the loop once, and fails as malformed.
        while !rest.is_empty() || count == 0 {
            let message = wire::next_draft(&mut rest)
                .ok_or_else(|| Code::Illegal.with_message("the batch is malformed"))?;
            let is_normal = !topic.is_retry
                && send_kind(call, &message.properties, now_ms)? == SendKind::Normal;
            Code::Illegal.ensure(
                is_normal,
                "a batch cannot have retries, delays or transactions",
            )?;
            count += 1;
            Code::Illegal.ensure_within_limit(
                count <= BATCH_MESSAGES_MAX,
                format_args!("a batch can have {BATCH_MESSAGES_MAX} messages"),
            )?;
            append_message(&mut batch, call, &message, kind)?;
        }
    } else {
        let message = ProducerMessage {
            flag: SendField::FLAG.parse(call)?.unwrap_or(0),
            body: &body,
            properties: SendField::PROPERTIES.value(call).into(),
        };
        count = 1;
        kind = if topic.is_retry {
            SendKind::Retry
        } else {
            send_kind(call, &message.properties, now_ms)?
        };
        append_message(&mut batch, call, &message, kind)?;
    }

    let batch = batch
        .build()
        .map_err(|error| Code::Illegal.with_message(error))?;
    Ok(IncomingSend {
        topic,
        queue_id: SendField::QUEUE.parse(call)?.unwrap_or(0),
        batch,
        count,
        kind,
    })
}

/// The value of a property in an encoded list of properties. If a name occurs several times, the
/// last one counts.
pub(crate) fn find_property<'a>(properties: &'a str, name: &str) -> Option<&'a str> {
    wire::properties(properties)
        .filter(|(key, _)| *key == name)
        .last()
        .map(|(_, value)| value)
}

/// The delay of a delay level, in milliseconds. A level beyond the last counts as the last.
pub(crate) fn delay_level_ms(level: i64) -> i64 {
    let index = usize::try_from(level.saturating_sub(1)).unwrap_or(0);
    1_000
        * DELAY_LEVEL_SECONDS
            .get(index)
            .or(DELAY_LEVEL_SECONDS.last())
            .unwrap_or(&0)
}

/// Derives from a message's properties whether it is normal, delayed or transactional. Fails if a
/// delay is malformed or too long.
fn send_kind(call: &Call, properties: &str, now_ms: i64) -> Result<SendKind> {
    /// The delays in the order of their precedence, then the time until the first transaction
    /// check.
    const TIME_PROPERTIES: [&str; 5] = [
        "DELAY",
        "TIMER_DELAY_SEC",
        "TIMER_DELAY_MS",
        "TIMER_DELIVER_MS",
        "CHECK_IMMUNITY_TIME_IN_SECONDS",
    ];

    let mut values = [None::<i64>; 5];
    let mut is_transactional = false;
    for (name, value) in wire::properties(properties) {
        is_transactional |= name == "TRAN_MSG" && value.eq_ignore_ascii_case("true");
        if let Some((_, slot)) = TIME_PROPERTIES
            .iter()
            .zip(&mut values)
            .find(|(property, _)| **property == name)
        {
            *slot = Some(value.trim().parse().map_err(|_| {
                Code::Illegal
                    .with_message(format_args!("the property {name} must be a whole number"))
            })?);
        }
    }

    let [level, seconds, ms, absolute_ms, check_seconds] = values;
    let delay = level
        .filter(|level| *level > 0)
        .map(delay_level_ms)
        .or(seconds.map(|seconds| seconds.saturating_mul(1_000)))
        .or(ms);
    let deliver_at_ms = delay
        .map(|delay| now_ms.saturating_add(delay))
        .or(absolute_ms);
    Code::Illegal.ensure_within_limit(
        deliver_at_ms.is_none_or(|time| time.saturating_sub(now_ms) <= DELAY_MS_MAX),
        "the longest delay is 366 days",
    )?;
    if !is_transactional {
        return Ok(deliver_at_ms
            .filter(|time| *time > now_ms)
            .map_or(SendKind::Normal, SendKind::Delayed));
    }

    // Apache RocketMQ ignores a delay level in a transaction, and its older clients rely on that.
    Code::Illegal.ensure(
        level.is_some() || deliver_at_ms.is_none_or(|time| time <= now_ms),
        "a transactional message cannot have a timer",
    )?;
    let default_ms = FIRST_CHECK_MS.min(call.gateway().config().rocketmq.check_interval_ms);
    let requested_ms = check_seconds
        .filter(|seconds| *seconds > 0)
        .map(|seconds| seconds.saturating_mul(1_000));
    Ok(SendKind::Transactional {
        check_after_ms: requested_ms.unwrap_or(default_ms).min(FIRST_CHECK_MS_MAX),
    })
}

/// Validates one message, and appends it to `batch` with its properties as headers. For a
/// transactional message, it also registers the client as a producer that can get transaction
/// checks.
fn append_message(
    batch: &mut BatchBuilder,
    call: &Call,
    message: &ProducerMessage<'_>,
    kind: SendKind,
) -> Result<()> {
    Code::Illegal.ensure(!message.body.is_empty(), "the body is empty")?;
    let mut headers = Vec::<(&str, Cow<'_, str>)>::with_capacity(12);
    let mut key = None;
    let mut has_id = false;
    let mut system_property_headers = Vec::new();
    for (name, value) in wire::properties(&message.properties) {
        match name {
            "UNIQ_KEY" if !value.is_empty() => {
                Code::Illegal.ensure_within_limit(
                    value.len() <= ID_BYTES_MAX,
                    "the message id is too long",
                )?;
                has_id = true;
                headers.push((ID_HEADER, value.into()));
            }
            "TAGS" if !value.is_empty() => headers.push((TAG_HEADER, value.into())),
            "KEYS" => headers.extend(
                value
                    .split(' ')
                    .filter(|key| !key.is_empty())
                    .map(|key| (KEY_HEADER, key.into())),
            ),
            "TRACE_CONTEXT" => headers.push((TRACE_HEADER, value.into())),
            "__SHARDINGKEY" => key = Some(value.as_bytes()).filter(|key| !key.is_empty()),
            REPLY_TO_CLIENT if kind != SendKind::Retry => {
                headers.push((name, register_reply_address(call).into()));
            }
            name if is_system_property(name) => {
                let header = if kind == SendKind::Retry {
                    system_headers::retry_header_of(name)
                } else {
                    system_headers::header_of(name)
                };
                system_property_headers.extend(header.map(|header| (header, value.into())));
            }
            name => {
                Code::Illegal.ensure(
                    !is_reserved_header(name),
                    "names that begin with rocketmq. or walser- belong to the broker",
                )?;
                headers.push((name, value.into()));
            }
        }
    }

    // A consumer adds properties to a message that it sends back.
    let (bytes_max, count_max) = match kind {
        SendKind::Retry => (2 * SENT_PROPERTY_BYTES_MAX, 2 * PROPERTIES_MAX),
        _ => (SENT_PROPERTY_BYTES_MAX, PROPERTIES_MAX),
    };
    Code::Illegal.ensure_within_limit(
        message.properties.len() <= bytes_max && headers.len() <= count_max,
        format_args!("a message can have {PROPERTIES_MAX} properties and keys, with {SENT_PROPERTY_BYTES_MAX} bytes in all"),
    )?;

    // A property can come several times, and the last one counts.
    system_property_headers.reverse();
    system_property_headers.sort_by_key(|(name, _)| *name);
    system_property_headers.dedup_by_key(|(name, _)| *name);
    headers.append(&mut system_property_headers);

    let born_timestamp =
        Some(SendField::BORN_TIMESTAMP.value(call)).filter(|time| time.parse::<i64>().is_ok());
    headers.extend(born_timestamp.map(|time| (BORN_HEADER, time.into())));
    headers.push((HOST_HEADER, call.client.host.as_str().into()));
    if message.flag != 0 {
        headers.push((FLAG_HEADER, message.flag.to_string().into()));
    }
    match kind {
        SendKind::Delayed(deliver_at_ms) => {
            headers.push((DELIVER_AT, deliver_at_ms.to_string().into()));
        }
        SendKind::Transactional { .. } => {
            let group = find_property(&message.properties, "PGROUP")
                .unwrap_or(SendField::GROUP.value(call));
            let is_complete = has_id && (1..=ID_BYTES_MAX).contains(&group.len());
            Code::Illegal.ensure(
                is_complete,
                "a transactional message needs an id and a producer group",
            )?;
            call.client
                .register_producer(&call.agent, group, CheckerSupport::Confirmed)?;
            headers.extend([
                (TRANSACTION_HEADER, "".into()),
                (PRODUCER_GROUP_HEADER, group.into()),
            ]);
        }
        SendKind::Normal | SendKind::Retry => {}
    }

    // The owner header says which user may later end the transaction or recall the message.
    let needs_owner = matches!(kind, SendKind::Transactional { .. } | SendKind::Delayed(_));
    let sender = if needs_owner {
        call.agent.authenticated_caller()
    } else {
        None
    };
    headers.extend(sender.map(|sender| (OWNER_HEADER, owner_hash(sender).into())));
    let headers: Vec<_> = headers
        .iter()
        .map(|(name, value)| (*name, Some(value.as_bytes())))
        .collect();
    batch.push(
        Timestamp(call.gateway().env().clock.latest_ms()),
        key,
        Some(message.body),
        &headers,
    );
    Ok(())
}

/// Registers the client as a requester of request-reply messaging, and returns the address for its
/// replies. The address names the connection and not the client id, so no other client can claim
/// the reply.
fn register_reply_address(call: &Call) -> String {
    let client = &call.client;
    client.state.lock().requester_entry.get_or_insert_with(|| {
        client
            .registry
            .register(client, Role::Requester(client.connection_id))
    });
    format!("{}@{:016x}", call.gateway().node_id(), client.connection_id)
}
