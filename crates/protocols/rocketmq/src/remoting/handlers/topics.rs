//! The name server's answers, and mqadmin's requests about topics.
//!
//! The cluster appears as one broker. So a queue keeps its identity through a change of leader, and no route has to change.

use broker::access::{Action, Resource};
use broker::is_internal;
use serde_json::{Value, json};

use super::messages::time_before;
use super::{offset_table, offsets, run_concurrently};
use crate::names::{BROKER, DEAD_LETTER_PREFIX, new_topic};
use crate::pulling::retries::{RETRY_PREFIX, retry_topic_of};
use crate::remoting::call::{Call, spelled_topic};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{DEFAULT_QUEUES_MAX, TOPIC_BYTES_MAX};
use crate::remoting::refusal::{Code, Result};

/// A producer asks for this route when its topic does not exist.
const DEFAULT_TOPIC: &str = "TBW102";

/// Responders send their replies to this topic.
const REPLY_TOPIC: &str = "walser_REPLY_TOPIC";

const READ_WRITE: i32 = 6;

fn broker(call: &Call) -> Value {
    json!({"brokerAddrs": {"0": call.client.endpoint.advertised}, "brokerName": BROKER, "cluster": BROKER})
}

/// Answers a name server's route query: the topic has one broker, with one queue for each partition.
pub(crate) fn route(call: &Call) -> Result<Frame> {
    let queues = match call.text("topic")? {
        DEFAULT_TOPIC => {
            Code::NoTopic.unless(
                call.gateway().config().auto_create_topics_enable,
                "sends create no topics",
            )?;
            DEFAULT_QUEUES_MAX.try_into().unwrap_or(1)
        }
        REPLY_TOPIC => 1,
        // Tools ask for a topic with the name of the cluster to find its brokers.
        BROKER if call.gateway().topic(BROKER).is_err() => 1,
        asked => call.topic(asked, Action::Describe)?.queues()?,
    };
    let queues = json!({"brokerName": BROKER, "perm": READ_WRITE, "readQueueNums": queues, "topicSysFlag": 0, "writeQueueNums": queues});
    Ok(Frame::of(
        json!({"brokerDatas": [broker(call)], "filterServerTable": {}, "queueDatas": [queues]}),
    ))
}

pub(crate) fn cluster(call: &Call) -> Frame {
    Frame::of(
        json!({"brokerAddrTable": {BROKER: broker(call)}, "clusterAddrTable": {BROKER: [BROKER]}}),
    )
}

/// Answers with the runtime statistics that `clusterList` reads. That tool fails on a missing one, so most are reported as 0.
pub(crate) fn runtime_statistics() -> Frame {
    const ZEROS: &str = "putTps getTransferredTps getTransferedTps sendThreadPoolQueueSize pullThreadPoolQueueSize \
        sendThreadPoolQueueHeadWaitTimeMills pullThreadPoolQueueHeadWaitTimeMills pageCacheLockTimeMills commitLogDiskRatio \
        msgPutTotalYesterdayMorning msgPutTotalTodayMorning msgPutTotalTodayNow msgGetTotalYesterdayMorning \
        msgGetTotalTodayMorning msgGetTotalTodayNow timerReadBehind timerOffsetBehind timerCongestNum timerEnqueueTps timerDequeueTps";

    let known = [
        ("brokerVersionDesc", concat!("Walser-", env!("CARGO_PKG_VERSION"))),
        ("brokerActive", "true"),
    ];
    let table = ZEROS
        .split(' ')
        .map(|name| (name, "0"))
        .chain(known)
        .map(|(name, value)| (name.to_owned(), Value::from(value)));
    Frame::of(json!({"table": table.collect::<serde_json::Map<_, _>>()}))
}

/// Lists the topics that the caller may describe. `consumerProgress` finds groups by their retry topics, so every group has one here.
pub(crate) async fn list(call: &Call) -> Result<Frame> {
    let gateway = call.gateway();
    let agent = &call.agent;
    let survey = gateway.surveyor().survey().await;
    let image = gateway.image();
    let is_shown = |name: &str| {
        !is_internal(name)
            && !name.starts_with(RETRY_PREFIX)
            && agent.may(Action::Describe, Resource::topic(name))
    };
    let topics = image.topics().filter(|it| is_shown(&it.name)).map(|it| it.name.to_string());
    let groups = survey.groups.iter().filter(|it| {
        agent.may(Action::Describe, Resource::group(&it.name))
            && broker::check_topic_name(&it.name).is_ok()
    });
    let names = topics
        .chain(groups.map(|it| retry_topic_of(&it.name)))
        .map(|name| spelled_topic(gateway, &name));
    Ok(Frame::of(
        json!({"topicList": names.filter(|it| it.len() <= TOPIC_BYTES_MAX).collect::<Vec<_>>()}),
    ))
}

/// Answers `topicStatus` with the offsets of each queue, and the time of its last message.
pub(crate) async fn status(call: &Call) -> Result<Frame> {
    let topic = &call.topic(call.text("topic")?, Action::Describe)?;
    let row = |place| async move {
        let bounds = offsets::bounds(call, topic, &place).await?;
        let time = time_before(call, &place, bounds.end).await;
        Ok((
            place,
            json!({"lastUpdateTimestamp": time, "maxOffset": bounds.end, "minOffset": bounds.start}),
        ))
    };
    Ok(Frame::of(offset_table(
        call,
        run_concurrently(topic.places()?.into_iter().map(row).collect::<Vec<_>>()).await?,
    )))
}

pub(crate) fn settings(call: &Call) -> Result<Frame> {
    let name = call.text("topic")?;
    let queues = call.topic(name, Action::Describe)?.queues()?;
    Ok(Frame::of(
        json!({"topicName": name, "readQueueNums": queues, "writeQueueNums": queues, "perm": READ_WRITE}),
    ))
}

/// Handles `updateTopic`: creates the topic, or adds partitions to it.
pub(crate) async fn update(call: &Call) -> Result<Frame> {
    let asked = call.text("topic")?;
    let queues = call.number::<i32>("writeQueueNums")?;
    let topic = call.topic(asked, Action::Describe)?;
    Code::Illegal.unless(!topic.is_retry, "the broker creates retry topics itself")?;
    Code::Illegal.unless(
        call.number::<i32>("readQueueNums")? == queues,
        "a topic has as many read queues as write queues; give -r and -w the same number",
    )?;
    Code::Illegal.unless(
        call.number::<i32>("perm")? & READ_WRITE == READ_WRITE,
        "the permission of a topic is always 6; use ACLs to restrict it",
    )?;

    let image = match topic.image {
        Some(image) => image,
        None if asked.starts_with(DEAD_LETTER_PREFIX) => {
            call.agent.create_dead_letter_topic(&topic.name).await?
        }
        None => call.agent.create_missing_topic(new_topic(&topic.name, Some(queues))).await?,
    };

    let known = i32::try_from(image.partitions.len()).unwrap_or(i32::MAX);
    Code::Illegal.unless(
        queues >= known,
        format_args!("the topic has {known} queues, and cannot lose any"),
    )?;
    if queues > known {
        call.agent.grow_topic(&image, queues).await?;
    }
    Ok(Frame::default())
}

/// Deletes a topic. One that does not exist counts as deleted.
pub(crate) async fn delete(call: &Call) -> Result<Frame> {
    let topic = call.topic(call.text("topic")?, Action::Delete)?;
    match (topic.name.strip_prefix(RETRY_PREFIX), &topic.image) {
        (Some(group), _) => call.agent.delete_retries(group).await?,
        (None, Some(image)) => call.agent.delete_topic(image).await?,
        (None, None) => {}
    }
    Ok(Frame::default())
}
