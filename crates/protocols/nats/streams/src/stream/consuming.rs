//! What readers send to their consumers, and the rounds in which those deliver.

use std::sync::Arc;

use super::management::Caller;
use super::state::Stream;
use crate::consumer::{Acknowledgement, Round};
use crate::consumer_table::Turn;
use crate::endpoint::ConsumerOperation;
use crate::output::{Audience, Output, Resources, status};
use crate::sequence::Sequence;
use crate::time::Now;

/// The status that tells a reader to ask again, because another node leads now.
pub const LEADERSHIP_CHANGE: &str = "409 Leadership Change";
pub(super) const CONSUMER_DELETED: &str = "409 Consumer Deleted";
const NO_RESPONDERS: &str = "503";

impl Stream {
    /// Handles a reader's message to the consumer `name`. `reply` may be empty.
    pub fn consume(
        &mut self,
        name: &str,
        operation: ConsumerOperation,
        message: subjects::Message<'_>,
        caller: &dyn Caller,
        now: Now,
    ) {
        let subjects::Message { reply, payload, .. } = message;
        let Some(consumer) = self.consumers.get(name) else {
            return self.send_status(reply, NO_RESPONDERS);
        };
        if !self.may_use(caller, consumer.config(), &consumer.creator) {
            // Clients take any answer to an acknowledgement for its confirmation.
            if operation == ConsumerOperation::Pull {
                self.send_status(reply, "403 Permission Denied");
            }
            return;
        }

        match operation {
            ConsumerOperation::Pull => self.pull(name, reply, payload, now),
            ConsumerOperation::ContinueFlow(number) => {
                self.consumers.update(name, |consumer| {
                    (consumer.continue_flow(number), Turn::Needed)
                });
            }
            // After a failover, the message may have to be delivered again. So there is no answer.
            ConsumerOperation::Acknowledge(sequence) if !consumer.has_delivered(sequence) => {}
            ConsumerOperation::Acknowledge(sequence) => {
                self.acknowledge(name, sequence, reply, payload, now);
            }
        }
    }

    fn pull(&mut self, name: &str, inbox: &str, request: &[u8], now: Now) {
        if inbox.is_empty() {
            return;
        }
        let outcome = self.consumers.update(name, |consumer| {
            (consumer.add_pull(inbox, request, now), Turn::Needed)
        });
        if let Some(Err(refusal)) = outcome {
            self.send_status(inbox, &refusal);
        }
    }

    fn acknowledge(
        &mut self,
        name: &str,
        sequence: Sequence,
        reply: &str,
        payload: &[u8],
        now: Now,
    ) {
        let Some(acknowledgement) = Acknowledgement::parse(payload) else {
            return;
        };
        let outcome = self.consumers.update(name, |consumer| {
            let was_blocked = consumer.is_at_ack_limit() && consumer.has_reader();
            let settled = consumer.acknowledge(sequence, acknowledgement, &mut self.outputs, now);
            let is_released = matches!(acknowledgement, Acknowledgement::Release(_));
            (
                (settled, consumer.is_stored()),
                Turn::needed_if(was_blocked || is_released),
            )
        });
        let Some((settled, is_stored)) = outcome else {
            return;
        };
        for sequence in settled {
            self.release(sequence);
        }

        match acknowledgement {
            Acknowledgement::AcceptAndPull(request) => self.pull(name, reply, request, now),
            _ if reply.is_empty() => {}
            _ if is_stored => self.confirmations.push(reply.to_owned()),
            _ => self.outputs.push(Output::status(&reply.into(), Vec::new())),
        }
    }

    fn send_status(&mut self, reply: &str, line: &str) {
        if !reply.is_empty() {
            self.outputs
                .push(Output::status(&reply.into(), status(line, &[])));
        }
    }

    /// Sends an answer after all deliveries that were decided before it.
    pub fn reply_in_order(&mut self, reply: String, body: String) {
        self.outputs.push(Output::Reply(reply, body));
    }

    /// Gives a consumer a turn, because its subscribers have changed or a prefetch has ended.
    pub fn wake(&mut self, name: &str) {
        self.consumers.update(name, |_| ((), Turn::Needed));
    }

    /// Runs one round, and returns all that is to be sent.
    pub fn serve(
        &mut self,
        audience: &dyn Audience,
        resources: &mut dyn Resources,
        now: Now,
    ) -> Vec<Output> {
        self.round_count += 1;
        let mut round = Round {
            number: self.round_count,
            now,
            audience,
            resources,
            index: &self.index,
            outputs: &mut self.outputs,
            settled: Vec::new(),
            messages: 0,
            bytes: 0,
        };
        let inactive = self.consumers.serve(&mut round);
        let settled = round.settled;

        for sequence in settled {
            self.release(sequence);
        }
        for name in inactive {
            self.delete_consumer(&name);
        }
        std::mem::take(&mut self.outputs)
    }

    /// Ends all waiting pulls, because the last node stops. Returns the statuses for their readers.
    pub fn announce_shutdown(&mut self) -> Vec<Output> {
        let mut statuses = Vec::new();
        self.consumers.visit_all(|consumer| {
            consumer.dismiss_readers("409 Server Shutdown", &mut statuses);
            Turn::Unneeded
        });
        statuses
    }

    /// Ends the stream at this node. Returns the last statuses for its readers.
    #[must_use]
    pub fn close(mut self, is_deleted: bool) -> Vec<Output> {
        let names: Vec<Arc<str>> = self
            .consumers
            .iter()
            .map(|consumer| consumer.name.clone())
            .collect();
        for name in names {
            if let Some(mut consumer) = self.consumers.take(&name, &mut self.outputs) {
                let reason = if is_deleted {
                    CONSUMER_DELETED
                } else {
                    LEADERSHIP_CHANGE
                };
                consumer.dismiss_readers(reason, &mut self.outputs);
            }
        }
        self.outputs
    }
}
