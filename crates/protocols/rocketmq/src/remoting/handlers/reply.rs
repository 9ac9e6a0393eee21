//! The reply to a request. It goes to the connection of the requester, at any node, and is not stored.

use broker::NodeId;

use crate::limits::BODY_BYTES_MAX;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{Field, REPLY_TO_CLIENT, property};
use crate::remoting::limits::PROPERTY_BYTES_MAX;
use crate::remoting::refusal::{Code, Result};
use crate::remoting::wire::Position;

/// The request that brings a reply.
const PUSH_REPLY: i16 = 326;

pub(crate) async fn handle(call: &Call) -> Result<Frame> {
    let properties = Field::PROPERTIES.text(call);
    let host = call.client.door.host;
    let fits = call.request.body.len() <= BODY_BYTES_MAX && properties.len() <= PROPERTY_BYTES_MAX;
    Code::Illegal.unless(fits, "the reply is too large")?;

    let requester = property(properties, REPLY_TO_CLIENT)
        .and_then(|it| it.split_once('@'))
        .and_then(|(node, number)| {
            Some((NodeId(node.parse().ok()?), u64::from_str_radix(number, 16).ok()?))
        });
    let requester = requester.ok_or_else(|| {
        Code::Illegal.because("the reply does not name a requester of this cluster")
    })?;
    let number = |field: Field| field.number::<i64>(call).map(Option::unwrap_or_default);
    let reply = Frame { body: call.request.body.to_vec(), ..Frame::new(PUSH_REPLY) }
        .with("producerGroup", Field::GROUP.text(call))
        .with("topic", Field::TOPIC.text(call))
        .with("defaultTopic", "TBW102")
        .with("defaultTopicQueueNums", 1)
        .with("queueId", 0)
        .with("sysFlag", number(Field::SYSTEM_FLAG)?)
        .with("bornTimestamp", number(Field::BORN)?)
        .with("flag", number(Field::FLAG)?)
        .with("properties", properties)
        .with("reconsumeTimes", 0)
        .with("bornHost", call.client.address)
        .with("storeHost", host)
        .with("storeTimestamp", call.gateway().env().clock.wall_ms());
    call.agent.reply_to(requester, reply.notice()).await?;
    let nowhere = Position { is_retry: false, partition: 0, offset: 0 };
    Ok(Frame::default().with("msgId", nowhere.id(host)).with("queueId", 0).with("queueOffset", 0))
}
