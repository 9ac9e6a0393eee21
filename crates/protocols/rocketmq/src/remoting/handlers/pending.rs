//! Messages that consumers cannot see yet: half messages, the end of their transactions, and the recall of delayed ones.

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use broker::access::Action;
use gateway::{Deferral, ProducerDecision};

use crate::driver::trace::Event;
use crate::handles::HiddenHandle;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{Field, IncomingSend, property};
use crate::remoting::outgoing::{sent, transaction_id};
use crate::remoting::refusal::{Code, Result};

const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

/// Stores a half message, and answers with its transaction id.
pub(crate) async fn prepare(
    call: &Call,
    message: &IncomingSend,
    check_after_ms: i64,
) -> Result<Frame> {
    let (topic, partition) = message.destination(call).await?;
    let hiding = Deferral::Half { check_after_ms };
    let offset =
        call.agent.send(&topic, partition, message.batch.clone(), hiding, call.time_left()).await?;
    let id = property(Field::PROPERTIES.text(call), "UNIQ_KEY").unwrap_or_default();
    Ok(sent(call, message, partition, offset)
        .with("transactionId", transaction_id(&topic.name, partition, offset, id)))
}

/// Commits or rolls back a half message. The request is one-way: if it is lost, the next transaction check repairs that.
pub(crate) async fn end_transaction(call: &Call) -> Result<Frame> {
    let named = call
        .text("transactionId")?
        .split_once(':')
        .and_then(|(topic, rest)| Some((topic, HiddenHandle::parse(rest)?)));
    let (topic, hidden) =
        named.ok_or_else(|| Code::Illegal.because("the transaction id is malformed"))?;
    match call.number("commitOrRollback")? {
        COMMIT => end(call, topic, &hidden, ProducerDecision::Commit, "committed").await,
        ROLLBACK => end(call, topic, &hidden, ProducerDecision::Rollback, "rolled back").await,
        // The producer does not know yet, and is asked again.
        _ => Ok(Frame::default()),
    }
}

pub(crate) async fn recall(call: &Call) -> Result<Frame> {
    let handle = BASE64_URL_SAFE
        .decode(call.text("recallHandle")?)
        .ok()
        .and_then(|it| String::from_utf8(it).ok());
    let hidden = handle.as_ref().and_then(|it| HiddenHandle::parse(it.splitn(5, ' ').nth(4)?));
    let hidden = hidden.ok_or_else(|| Code::Illegal.because("the recall handle is malformed"))?;
    let ended =
        end(call, call.text("topic")?, &hidden, ProducerDecision::Recall(hidden.due), "recalled")
            .await?;
    Ok(ended.with("msgId", hidden.message_id))
}

/// Commits, rolls back or recalls a hidden message, and records the trace event `event`.
async fn end(
    call: &Call,
    topic: &str,
    hidden: &HiddenHandle<'_>,
    ending: ProducerDecision,
    event: &'static str,
) -> Result<Frame> {
    let HiddenHandle { partition, offset, message_id, .. } = *hidden;
    let place = call.topic(topic, Action::Write)?.place(partition)?;
    call.agent.end_hidden(place.clone(), offset, message_id, ending, call.time_left()).await?;
    call.agent.record(&Event::new(event, message_id, &place.0, partition, offset));
    Ok(Frame::default())
}
