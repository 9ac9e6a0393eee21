//! Messages that consumers cannot see yet: half messages, the end of their transactions, and the recall of delayed ones.

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use broker::access::Action;
use gateway::{Ending, Hiding};

use crate::driver::trace::Event;
use crate::handles::Ticket;
use crate::remoting::call::Call;
use crate::remoting::frame::Frame;
use crate::remoting::incoming::{Field, Incoming, property};
use crate::remoting::outgoing::{sent, transaction_id};
use crate::remoting::refusal::{Code, Result};

const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;

pub(crate) async fn prepare(call: &Call, message: &Incoming, check_after_ms: i64) -> Result<Frame> {
    let (topic, partition) = message.destination(call).await?;
    let hiding = Hiding::Half { check_after_ms };
    let offset =
        call.agent.send(&topic, partition, message.batch.clone(), hiding, call.time_left()).await?;
    let id = property(Field::PROPERTIES.text(call), "UNIQ_KEY").unwrap_or_default();
    Ok(sent(call, message, partition, offset)
        .with("transactionId", transaction_id(&topic.name, partition, offset, id)))
}

/// The request is one-way. If it is lost, the check repairs that.
pub(crate) async fn end_transaction(call: &Call) -> Result<Frame> {
    let named = call
        .text("transactionId")?
        .split_once(':')
        .and_then(|(topic, rest)| Some((topic, Ticket::parse(rest)?)));
    let (topic, ticket) =
        named.ok_or_else(|| Code::Illegal.because("the transaction id is malformed"))?;
    match call.number("commitOrRollback")? {
        COMMIT => end(call, topic, &ticket, Ending::Commit, "committed").await,
        ROLLBACK => end(call, topic, &ticket, Ending::Rollback, "rolled back").await,
        // The producer does not know yet, and is asked again.
        _ => Ok(Frame::default()),
    }
}

pub(crate) async fn recall(call: &Call) -> Result<Frame> {
    let handle = BASE64_URL_SAFE
        .decode(call.text("recallHandle")?)
        .ok()
        .and_then(|it| String::from_utf8(it).ok());
    let ticket = handle.as_ref().and_then(|it| Ticket::parse(it.splitn(5, ' ').nth(4)?));
    let ticket = ticket.ok_or_else(|| Code::Illegal.because("the recall handle is malformed"))?;
    let ended =
        end(call, call.text("topic")?, &ticket, Ending::Recall(ticket.due), "recalled").await?;
    Ok(ended.with("msgId", ticket.message_id))
}

async fn end(
    call: &Call,
    topic: &str,
    ticket: &Ticket<'_>,
    ending: Ending,
    event: &'static str,
) -> Result<Frame> {
    let Ticket { partition, offset, message_id, .. } = *ticket;
    let place = call.topic(topic, Action::Write)?.place(partition)?;
    call.agent.end_hidden(place.clone(), offset, message_id, ending, call.time_left()).await?;
    call.agent.record(&Event::new(event, message_id, (&place.0, partition), offset));
    Ok(Frame::default())
}
