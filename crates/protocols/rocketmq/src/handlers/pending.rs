//! EndTransaction and RecallMessage: a producer decides about a message that consumers cannot see yet.

use broker::access::Action;
use gateway::ProducerDecision;

use crate::call::Call;
use crate::driver::trace::Event;
use crate::handles::HiddenHandle;
use crate::proto::{EndTransactionRequest, RecallRequest, RecallResponse};
use crate::status::{Code, Result};

const COMMIT: i32 = 1;
const ROLLBACK: i32 = 2;

/// Commits or rolls back the half message that a transaction id names. Any other resolution leaves it pending.
pub(crate) async fn end_transaction(call: &Call, request: EndTransactionRequest) -> Result<()> {
    let topic = call.topic(&request.topic, Action::Write)?.name.clone();
    let hidden = HiddenHandle::parse(&request.transaction_id)
        .filter(|it| it.message_id == request.message_id);
    let HiddenHandle { partition, offset, message_id, .. } = hidden.ok_or_else(|| {
        Code::BadTransaction.because("this is not the transaction id of the message")
    })?;
    let (ending, event) = match request.resolution {
        COMMIT => (ProducerDecision::Commit, "committed"),
        ROLLBACK => (ProducerDecision::Rollback, "rolled back"),
        // The producer does not know yet, and is asked again.
        _ => return Ok(()),
    };

    let place = (topic.clone(), partition);
    call.agent.end_hidden(place, offset, message_id, ending, call.time_left()).await?;
    call.agent.record(&Event::new(event, message_id, &topic, partition, offset));
    Ok(())
}

pub(crate) async fn recall(call: &Call, request: RecallRequest) -> Result<RecallResponse> {
    let topic = call.topic(&request.topic, Action::Write)?.name.clone();
    let hidden = HiddenHandle::parse(&request.recall_handle);
    let HiddenHandle { partition, offset, due, message_id } =
        hidden.ok_or_else(|| Code::BadRequest.because("the recall handle is malformed"))?;
    let place = (topic.clone(), partition);
    call.agent
        .end_hidden(place, offset, message_id, ProducerDecision::Recall(due), call.time_left())
        .await?;
    call.agent.record(&Event::new("recalled", message_id, &topic, partition, offset));
    Ok(RecallResponse { message_id: message_id.to_owned() })
}
