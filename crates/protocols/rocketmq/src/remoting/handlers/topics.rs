//! The name server's responses, and mqadmin's requests about topics.
//!
//! The cluster appears as one broker. So a queue keeps its identity through a change of leader, and
//! no route has to change.

use broker::access::{Action, Resource};
use broker::is_internal;
use serde_json::{Value, json};

use super::messages::timestamp_before_offset;
use super::{offset_table, offsets, run_concurrently};
use crate::names::{BROKER_NAME, DEAD_LETTER_PREFIX, create_topic_request};
use crate::pulling::retries::{RETRY_PREFIX, retry_topic_of};
use crate::remoting::call::{Call, to_client_topic_name};
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::limits::{DEFAULT_QUEUES_MAX, TOPIC_BYTES_MAX};

/// A producer asks for this route when its topic does not exist.
const DEFAULT_TOPIC: &str = "TBW102";

/// Responders send their replies to this topic.
const REPLY_TOPIC: &str = "walser_REPLY_TOPIC";

const READ_WRITE: i32 = 6;

fn broker_json(call: &Call) -> Value {
    json!({"brokerAddrs": {"0": call.client.listener_address.advertised}, "brokerName": BROKER_NAME, "cluster": BROKER_NAME})
}

/// Handles a route query, RocketMQ's Metadata request. The cluster appears as one broker, with one
/// queue for each partition of the topic.
pub(crate) fn topic_route(call: &Call) -> Result<Frame> {
    let queues = match call.required_field("topic")? {
        // A producer asks for this route when its topic does not exist, and then sends to create
        // it.
        DEFAULT_TOPIC => {
            Code::NoTopic.ensure(
                call.gateway().config().auto_create_topics_enable,
                "sends create no topics",
            )?;
            DEFAULT_QUEUES_MAX.try_into().unwrap_or(1)
        }
        // The topic for replies of request-reply messaging needs a route, but is never stored.
        REPLY_TOPIC => 1,
        // Tools ask for a topic with the name of the cluster to find its brokers.
        BROKER_NAME if call.gateway().topic(BROKER_NAME).is_err() => 1,
        client_topic => call
            .authorized_topic(client_topic, Action::Describe)?
            .queue_count()?,
    };
    let queues = json!({"brokerName": BROKER_NAME, "perm": READ_WRITE, "readQueueNums": queues, "topicSysFlag": 0, "writeQueueNums": queues});
    Ok(Frame::with_body(
        json!({"brokerDatas": [broker_json(call)], "filterServerTable": {}, "queueDatas": [queues]}),
    ))
}

pub(crate) fn cluster_info(call: &Call) -> Frame {
    Frame::with_body(
        json!({"brokerAddrTable": {BROKER_NAME: broker_json(call)}, "clusterAddrTable": {BROKER_NAME: [BROKER_NAME]}}),
    )
}

/// Responds with the runtime statistics that mqadmin's `clusterList` reads. That tool fails on a
/// missing one, so most are reported as 0.
pub(crate) fn runtime_statistics() -> Frame {
    const ZERO_STATISTICS: &str = "putTps getTransferredTps getTransferedTps sendThreadPoolQueueSize pullThreadPoolQueueSize \
        sendThreadPoolQueueHeadWaitTimeMills pullThreadPoolQueueHeadWaitTimeMills pageCacheLockTimeMills commitLogDiskRatio \
        msgPutTotalYesterdayMorning msgPutTotalTodayMorning msgPutTotalTodayNow msgGetTotalYesterdayMorning \
        msgGetTotalTodayMorning msgGetTotalTodayNow timerReadBehind timerOffsetBehind timerCongestNum timerEnqueueTps timerDequeueTps";

    let real_statistics = [
        (
            "brokerVersionDesc",
            concat!("Walser-", env!("CARGO_PKG_VERSION")),
        ),
        ("brokerActive", "true"),
    ];
    let table = ZERO_STATISTICS
        .split(' ')
        .map(|name| (name, "0"))
        .chain(real_statistics)
        .map(|(name, value)| (name.to_owned(), Value::from(value)));
    Frame::with_body(json!({"table": table.collect::<serde_json::Map<_, _>>()}))
}

/// Lists the topics that the caller may describe. mqadmin's `consumerProgress` finds groups by
/// their retry topics, so every group has one here.
pub(crate) async fn list_topics(call: &Call) -> Result<Frame> {
    let gateway = call.gateway();
    let agent = &call.agent;
    let cluster_stats = gateway.stats_collector().cluster_stats().await;
    let image = gateway.image();
    let is_visible = |name: &str| {
        !is_internal(name)
            && !name.starts_with(RETRY_PREFIX)
            && agent.is_allowed(Action::Describe, Resource::topic(name))
    };
    let topics = image
        .topics()
        .filter(|topic| is_visible(&topic.name))
        .map(|topic| topic.name.to_string());
    // A group whose name is no valid topic name can have no retry topic.
    let groups = cluster_stats.groups.iter().filter(|group| {
        agent.is_allowed(Action::Describe, Resource::group(&group.name))
            && broker::check_topic_name(&group.name).is_ok()
    });
    let names = topics
        .chain(groups.map(|group| retry_topic_of(&group.name)))
        .map(|name| to_client_topic_name(gateway, &name));
    Ok(Frame::with_body(
        json!({"topicList": names.filter(|name| name.len() <= TOPIC_BYTES_MAX).collect::<Vec<_>>()}),
    ))
}

/// Handles mqadmin's `topicStatus`: returns the offsets of each partition, and the time of its last
/// message.
pub(crate) async fn topic_status(call: &Call) -> Result<Frame> {
    let topic = &call.authorized_topic(call.required_field("topic")?, Action::Describe)?;
    let row = |topic_partition| async move {
        let bounds = offsets::bounds_or_empty(call, topic, &topic_partition).await?;
        let last_timestamp = timestamp_before_offset(call, &topic_partition, bounds.end).await;
        Ok((
            topic_partition,
            json!({"lastUpdateTimestamp": last_timestamp, "maxOffset": bounds.end, "minOffset": bounds.start}),
        ))
    };
    Ok(Frame::with_body(offset_table(
        call,
        run_concurrently(topic.partitions()?.into_iter().map(row).collect::<Vec<_>>()).await?,
    )))
}

pub(crate) fn topic_config(call: &Call) -> Result<Frame> {
    let name = call.required_field("topic")?;
    let queues = call
        .authorized_topic(name, Action::Describe)?
        .queue_count()?;
    Ok(Frame::with_body(
        json!({"topicName": name, "readQueueNums": queues, "writeQueueNums": queues, "perm": READ_WRITE}),
    ))
}

/// Handles mqadmin's `updateTopic`: creates the topic, or adds queues (partitions) to it.
pub(crate) async fn update_topic(call: &Call) -> Result<Frame> {
    let client_topic = call.required_field("topic")?;
    let queues = call.parse_field::<i32>("writeQueueNums")?;
    let topic = call.authorized_topic(client_topic, Action::Describe)?;
    Code::Illegal.ensure(!topic.is_retry, "the broker creates retry topics itself")?;
    Code::Illegal.ensure(
        call.parse_field::<i32>("readQueueNums")? == queues,
        "a topic has as many read queues as write queues; give -r and -w the same number",
    )?;
    Code::Illegal.ensure(
        call.parse_field::<i32>("perm")? & READ_WRITE == READ_WRITE,
        "the permission of a topic is always 6; use ACLs to restrict it",
    )?;

    let image = match topic.image {
        Some(image) => image,
        None if client_topic.starts_with(DEAD_LETTER_PREFIX) => {
            call.agent.create_dead_letter_topic(&topic.name).await?
        }
        None => {
            call.agent
                .get_or_create_topic(create_topic_request(&topic.name, Some(queues)))
                .await?
        }
    };

    let current_queues = i32::try_from(image.partitions.len()).unwrap_or(i32::MAX);
    Code::Illegal.ensure(
        queues >= current_queues,
        format_args!("the topic has {current_queues} queues, and cannot lose any"),
    )?;
    if queues > current_queues {
        call.agent.add_partitions(&image, queues).await?;
    }
    Ok(Frame::default())
}

/// Deletes a topic. One that does not exist counts as deleted.
pub(crate) async fn delete_topic(call: &Call) -> Result<Frame> {
    let topic = call.authorized_topic(call.required_field("topic")?, Action::Delete)?;
    match (topic.name.strip_prefix(RETRY_PREFIX), &topic.image) {
        (Some(group), _) => call.agent.delete_retry_topic(group).await?,
        (None, Some(image)) => call.agent.delete_topic(image).await?,
        (None, None) => {}
    }
    Ok(Frame::default())
}
