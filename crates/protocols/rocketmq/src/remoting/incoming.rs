//! Checks a send, and converts its messages to a batch. The headers are those that the gRPC front end writes, and
//! those of [`super::kept`].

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
    PRODUCER_GROUP_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, owner_of,
};
use records::{BatchBuilder, Codec, Timestamp};

use super::call::{Call, Topic};
use super::client::Role;
use super::kept;
use super::limits::{
    BATCH_MESSAGES_MAX, DEFAULT_QUEUES_MAX, PROPERTIES_MAX, SENT_PROPERTY_BYTES_MAX,
};
use super::refusal::{Code, Result};
use super::wire::{self, ProducerMessage};
use crate::limits::{BODY_BYTES_MAX, FIRST_CHECK_MS, FIRST_CHECK_MS_MAX, ID_BYTES_MAX};
use crate::message::encoding::is_reserved;
use crate::names::{DEAD_LETTER_PREFIX, new_topic};

/// The delay of each level, from 1 on.
const LEVEL_SECONDS: [i64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1_200, 1_800, 3_600, 7_200];

pub(crate) const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";

/// Whether a property is for the broker or the client library. No header of this name is stored or delivered.
pub(crate) fn is_system(name: &str) -> bool {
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
pub(crate) struct Field(&'static str, &'static str);

impl Field {
    pub(crate) const GROUP: Field = Field("producerGroup", "a");
    pub(crate) const TOPIC: Field = Field("topic", "b");
    pub(crate) const DEFAULT_QUEUES: Field = Field("defaultTopicQueueNums", "d");
    pub(crate) const QUEUE: Field = Field("queueId", "e");
    pub(crate) const SYSTEM_FLAG: Field = Field("sysFlag", "f");
    pub(crate) const BORN: Field = Field("bornTimestamp", "g");
    pub(crate) const FLAG: Field = Field("flag", "h");
    pub(crate) const PROPERTIES: Field = Field("properties", "i");
    pub(crate) const FAILURES: Field = Field("reconsumeTimes", "j");
    pub(crate) const FAILURES_MAX: Field = Field("maxReconsumeTimes", "l");
    const IS_BATCH: Field = Field("batch", "m");

    pub(crate) fn name(self, call: &Call) -> &'static str {
        if matches!(call.request.code, 10 | 324) { self.0 } else { self.1 }
    }

    /// The value of the field in a request, or an empty string if it is missing.
    pub(crate) fn text(self, call: &Call) -> &str {
        call.request.fields.get(self.name(call)).unwrap_or_default()
    }

    pub(crate) fn number<T: std::str::FromStr>(self, call: &Call) -> Result<Option<T>> {
        call.optional(self.name(call))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Normal,
    /// With the time of its delivery.
    Delayed(i64),
    Half {
        check_after_ms: i64,
    },
    /// A consumer sends a message that has failed to its group's retry topic.
    Retry,
}

/// The messages of a send.
pub(crate) struct IncomingSend {
    pub topic: Topic,
    pub queue: i32,
    pub batch: Bytes,
    pub count: usize,
    pub kind: Kind,
}

impl IncomingSend {
    /// Returns the topic and the partition for the messages. Creates the topic if it is missing and automatic creation is on.
    pub(crate) async fn destination(&self, call: &Call) -> Result<(Arc<TopicImage>, i32)> {
        let topic = match call.gateway().image().topic(&self.topic.name) {
            Some(topic) => topic.clone(),
            None => Box::pin(self.create_topic(call)).await?,
        };
        // A producer's route may be that of the default topic, which has other queues.
        let count = i32::try_from(topic.partitions.len()).unwrap_or(1).max(1);
        Ok((topic, self.queue.rem_euclid(count)))
    }

    /// Creates the missing topic of a send, if the broker creates topics automatically. The client proposes the number of queues.
    async fn create_topic(&self, call: &Call) -> Result<Arc<TopicImage>> {
        let gateway = call.gateway();
        let name: &str = &self.topic.name;
        Code::NoTopic.unless(
            gateway.config().auto_create_topics_enable,
            format_args!("there is no topic {name}"),
        )?;

        let queues = Field::DEFAULT_QUEUES.number(call)?.unwrap_or(4).clamp(1, DEFAULT_QUEUES_MAX);
        let created = if Field::TOPIC.text(call).starts_with(DEAD_LETTER_PREFIX) {
            call.agent.create_dead_letter_topic(name).await
        } else {
            call.agent.create_missing_topic(new_topic(name, Some(queues))).await
        };
        created.map_err(|error| match error.kind {
            Failure::Denied | Failure::Unavailable => error.into(),
            _ => Code::NoTopic
                .because(format_args!("cannot create the topic {name}: {}", error.message)),
        })
    }
}

/// Validates a send, decompresses its body, and converts its message or its batch of messages to a record batch.
pub(crate) fn read(call: &Call) -> Result<IncomingSend> {
    let topic = call.topic(Field::TOPIC.text(call), Action::Write)?;
    let system_flag = Field::SYSTEM_FLAG.number(call)?.unwrap_or(0);
    let now = call.gateway().env().clock.wall_ms();
    let body = wire::unpack(&call.request.body, system_flag, BODY_BYTES_MAX);
    let body = body
        .ok_or_else(|| Code::Illegal.at_limit("the body has over 4 MiB, or cannot be unpacked"))?;

    let mut batch = BatchBuilder::new(Codec::None);
    let mut count = 0;
    let mut kind = Kind::Normal;
    if call.request.code == 320 || Field::IS_BATCH.text(call) == "true" {
        let mut rest = &*body;
        while !rest.is_empty() || count == 0 {
            let draft = wire::next_draft(&mut rest)
                .ok_or_else(|| Code::Illegal.because("the batch is malformed"))?;
            let is_plain =
                !topic.is_retry && kind_of(call, &draft.properties, now)? == Kind::Normal;
            Code::Illegal
                .unless(is_plain, "a batch cannot have retries, delays or transactions")?;
            count += 1;
            Code::Illegal.limit(
                count <= BATCH_MESSAGES_MAX,
                format_args!("a batch can have {BATCH_MESSAGES_MAX} messages"),
            )?;
            push(&mut batch, call, &draft, kind)?;
        }
    } else {
        let draft = ProducerMessage {
            flag: Field::FLAG.number(call)?.unwrap_or(0),
            body: &body,
            properties: Field::PROPERTIES.text(call).into(),
        };
        count = 1;
        kind = if topic.is_retry { Kind::Retry } else { kind_of(call, &draft.properties, now)? };
        push(&mut batch, call, &draft, kind)?;
    }

    let batch = batch.build().map_err(|error| Code::Illegal.because(error))?;
    Ok(IncomingSend { topic, queue: Field::QUEUE.number(call)?.unwrap_or(0), batch, count, kind })
}

/// The value of a property in an encoded list of properties. If a name occurs several times, the last one counts.
pub(crate) fn property<'a>(properties: &'a str, name: &str) -> Option<&'a str> {
    wire::properties(properties).filter(|(key, _)| *key == name).last().map(|(_, value)| value)
}

/// The delay of a delay level, in milliseconds. A level beyond the last counts as the last.
pub(crate) fn level_ms(level: i64) -> i64 {
    let index = usize::try_from(level.saturating_sub(1)).unwrap_or(0);
    1_000 * LEVEL_SECONDS.get(index).or(LEVEL_SECONDS.last()).unwrap_or(&0)
}

/// Derives from a message's properties whether it is normal, delayed or a half message.
fn kind_of(call: &Call, properties: &str, now: i64) -> Result<Kind> {
    /// In the order of their precedence, then the time until the first check.
    const NUMBERS: [&str; 5] = [
        "DELAY",
        "TIMER_DELAY_SEC",
        "TIMER_DELAY_MS",
        "TIMER_DELIVER_MS",
        "CHECK_IMMUNITY_TIME_IN_SECONDS",
    ];

    let mut numbers = [None::<i64>; 5];
    let mut is_half = false;
    for (name, value) in wire::properties(properties) {
        is_half |= name == "TRAN_MSG" && value.eq_ignore_ascii_case("true");
        if let Some((_, number)) = NUMBERS.iter().zip(&mut numbers).find(|it| *it.0 == name) {
            *number = Some(value.trim().parse().map_err(|_| {
                Code::Illegal.because(format_args!("the property {name} must be a whole number"))
            })?);
        }
    }

    let [level, seconds, ms, at, check_seconds] = numbers;
    let delay = level
        .filter(|it| *it > 0)
        .map(level_ms)
        .or(seconds.map(|it| it.saturating_mul(1_000)))
        .or(ms);
    let due = delay.map(|it| now.saturating_add(it)).or(at);
    Code::Illegal.limit(
        due.is_none_or(|it| it.saturating_sub(now) <= DELAY_MS_MAX),
        "the longest delay is 366 days",
    )?;
    if !is_half {
        return Ok(due.filter(|it| *it > now).map_or(Kind::Normal, Kind::Delayed));
    }

    // Apache ignores a delay level in a transaction, and its older clients rely on that.
    Code::Illegal.unless(
        level.is_some() || due.is_none_or(|it| it <= now),
        "a transactional message cannot have a timer",
    )?;
    let default_ms = FIRST_CHECK_MS.min(call.gateway().config().rocketmq.check_interval_ms);
    let requested_ms = check_seconds.filter(|it| *it > 0).map(|it| it.saturating_mul(1_000));
    Ok(Kind::Half { check_after_ms: requested_ms.unwrap_or(default_ms).min(FIRST_CHECK_MS_MAX) })
}

/// Validates one message, and appends it to `batch` with its properties as headers. For a half message, it also registers the client as a
/// producer that can be asked about the transaction.
fn push(
    batch: &mut BatchBuilder,
    call: &Call,
    draft: &ProducerMessage<'_>,
    kind: Kind,
) -> Result<()> {
    Code::Illegal.unless(!draft.body.is_empty(), "the body is empty")?;
    let mut headers = Vec::<(&str, Cow<'_, str>)>::with_capacity(12);
    let mut key = None;
    let mut has_id = false;
    let mut kept = Vec::new();
    for (name, value) in wire::properties(&draft.properties) {
        match name {
            "UNIQ_KEY" if !value.is_empty() => {
                Code::Illegal.limit(value.len() <= ID_BYTES_MAX, "the message id is too long")?;
                has_id = true;
                headers.push((ID_HEADER, value.into()));
            }
            "TAGS" if !value.is_empty() => headers.push((TAG_HEADER, value.into())),
            "KEYS" => headers.extend(
                value.split(' ').filter(|it| !it.is_empty()).map(|it| (KEY_HEADER, it.into())),
            ),
            "TRACE_CONTEXT" => headers.push((TRACE_HEADER, value.into())),
            "__SHARDINGKEY" => key = Some(value.as_bytes()).filter(|it| !it.is_empty()),
            REPLY_TO_CLIENT if kind != Kind::Retry => {
                headers.push((name, reply_address(call).into()));
            }
            name if is_system(name) => {
                kept.extend(
                    kept::header_of(name, kind == Kind::Retry).map(|it| (it, value.into())),
                );
            }
            name => {
                Code::Illegal.unless(
                    !is_reserved(name),
                    "names that begin with rocketmq. or walser- belong to the broker",
                )?;
                headers.push((name, value.into()));
            }
        }
    }

    // A consumer adds properties to a message that it sends back.
    let (bytes_max, count_max) = match kind {
        Kind::Retry => (2 * SENT_PROPERTY_BYTES_MAX, 2 * PROPERTIES_MAX),
        _ => (SENT_PROPERTY_BYTES_MAX, PROPERTIES_MAX),
    };
    Code::Illegal.limit(
        draft.properties.len() <= bytes_max && headers.len() <= count_max,
        format_args!("a message can have {PROPERTIES_MAX} properties and keys, with {SENT_PROPERTY_BYTES_MAX} bytes in all"),
    )?;

    // A property can come several times, and the last one counts.
    kept.reverse();
    kept.sort_by_key(|it| it.0);
    kept.dedup_by_key(|it| it.0);
    headers.append(&mut kept);

    let born = Some(Field::BORN.text(call)).filter(|it| it.parse::<i64>().is_ok());
    headers.extend(born.map(|it| (BORN_HEADER, it.into())));
    headers.push((HOST_HEADER, call.client.host.as_str().into()));
    if draft.flag != 0 {
        headers.push((FLAG_HEADER, draft.flag.to_string().into()));
    }
    match kind {
        Kind::Delayed(due) => headers.push((DELIVER_AT, due.to_string().into())),
        Kind::Half { .. } => {
            let group = property(&draft.properties, "PGROUP").unwrap_or(Field::GROUP.text(call));
            let is_whole = has_id && (1..=ID_BYTES_MAX).contains(&group.len());
            Code::Illegal
                .unless(is_whole, "a transactional message needs an id and a producer group")?;
            let is_proven = true;
            call.client.note_producer(&call.agent, group, is_proven)?;
            headers
                .extend([(TRANSACTION_HEADER, "".into()), (PRODUCER_GROUP_HEADER, group.into())]);
        }
        Kind::Normal | Kind::Retry => {}
    }

    let needs_owner = matches!(kind, Kind::Half { .. } | Kind::Delayed(_));
    let sender = if needs_owner { call.agent.sender() } else { None };
    headers.extend(sender.map(|it| (OWNER_HEADER, owner_of(it).into())));
    let headers: Vec<_> =
        headers.iter().map(|(name, value)| (*name, Some(value.as_bytes()))).collect();
    batch.push(Timestamp(call.gateway().env().clock.latest_ms()), key, Some(draft.body), &headers);
    Ok(())
}

/// Lists the client as a requester, and returns the address for its replies. The address names the connection and not the client id, so no
/// other client can ask for the reply.
fn reply_address(call: &Call) -> String {
    let client = &call.client;
    client
        .state
        .lock()
        .as_requester
        .get_or_insert_with(|| client.directory.list(client, Role::Requester(client.number)));
    format!("{}@{:016x}", call.gateway().node(), client.number)
}
