//! The reply to a request. It goes to the connection of the requester, at any node, and is not
//! stored.

use broker::NodeId;

use crate::limits::BODY_BYTES_MAX;
use crate::remoting::call::Call;
use crate::remoting::error::{Code, Result};
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{REPLY_TO_CLIENT, SendField, find_property};
use crate::remoting::limits::PROPERTY_BYTES_MAX;
use crate::remoting::wire::MessagePosition;

/// The request that brings a reply.
const PUSH_REPLY: i16 = 326;

/// Handles a reply of RocketMQ's request-reply messaging: passes it to the connection that sent the
/// request message, on whichever node. Stores nothing.
pub(crate) async fn handle(call: &Call) -> Result<Frame> {
    let properties = SendField::PROPERTIES.value(call);
    let host = call.client.listener_address.host;
    let fits = call.request.body.len() <= BODY_BYTES_MAX && properties.len() <= PROPERTY_BYTES_MAX;
    Code::Illegal.ensure(fits, "the reply is too large")?;

    let requester = find_property(properties, REPLY_TO_CLIENT)
        .and_then(|address| address.split_once('@'))
        .and_then(|(node, hex_id)| {
            Some((
                NodeId(node.parse().ok()?),
                u64::from_str_radix(hex_id, 16).ok()?,
            ))
        });
    let (node, connection_id) = requester.ok_or_else(|| {
        Code::Illegal.with_message("the reply does not name a requester of this cluster")
    })?;
    let integer_field = |field: SendField| field.parse::<i64>(call).map(Option::unwrap_or_default);
    // Clients require all fields of a stored message, so those without a meaning here get fixed
    // values. `TBW102` is RocketMQ's default topic.
    let reply = Frame {
        body: call.request.body.to_vec(),
        ..Frame::new(PUSH_REPLY)
    }
    .with("producerGroup", SendField::GROUP.value(call))
    .with("topic", SendField::TOPIC.value(call))
    .with("defaultTopic", "TBW102")
    .with("defaultTopicQueueNums", 1)
    .with("queueId", 0)
    .with("sysFlag", integer_field(SendField::SYSTEM_FLAG)?)
    .with("bornTimestamp", integer_field(SendField::BORN_TIMESTAMP)?)
    .with("flag", integer_field(SendField::FLAG)?)
    .with("properties", properties)
    .with("reconsumeTimes", 0)
    .with("bornHost", call.client.address)
    .with("storeHost", host)
    .with("storeTimestamp", call.gateway().env().clock.wall_ms());
    call.agent
        .send_reply(node, connection_id, reply.notice())
        .await?;
    // The response has the form of a send's, but the reply has no position in a log.
    let placeholder = MessagePosition {
        is_retry: false,
        partition: 0,
        offset: 0,
    };
    Ok(Frame::default()
        .with("msgId", placeholder.to_message_id(host))
        .with("queueId", 0)
        .with("queueOffset", 0))
}
