//! The pair of links to `/management`: requests arrive on one, and their responses leave on the
//! other.

use bytes::Bytes;

use super::transfers::{IncomingTransfer, OutgoingTransfer};
use super::{LinkRole, Session};
use crate::limits::SECTIONS_BYTES_MAX;
use crate::v1::failure::{
    AmqpError, INVALID_FIELD, LIMIT_EXCEEDED, NOT_ALLOWED, amqp_error, require,
};
use crate::v1::frames::ACCEPTED;
use crate::v1::management;
use crate::v1::message::IncomingMessage;
use crate::v1::types::Value;

const TOO_MANY_WAITING: &str = "too many answers of /management wait for credit";

impl Session {
    /// Carries out a request to RabbitMQ's `/management` address, queues its response, and accepts
    /// or rejects the request's transfer.
    pub(super) async fn handle_management_transfer(
        &mut self,
        transfer: &IncomingTransfer,
        message: &IncomingMessage<'_>,
    ) -> Result<(), AmqpError> {
        match self.run_management_request(message).await {
            Ok(()) => self.send_outcome(transfer, Value::composite(ACCEPTED, [])),
            Err(error) => self.reject(transfer, &error.propagate_if_fatal()?),
        }
        Ok(())
    }

    /// Carries out a request to RabbitMQ's `/management` address, and queues its response for the
    /// link that receives from there. Fails if there is no such link, or too many responses wait
    /// for credit.
    async fn run_management_request(
        &mut self,
        message: &IncomingMessage<'_>,
    ) -> Result<(), AmqpError> {
        require(
            self.management_response_link().is_some(),
            NOT_ALLOWED,
            "the session has no link that receives from /management",
        )?;
        // Checked before the request has an effect. Only a longer response can still be rejected
        // after it.
        let has_memory = self.setup.management_memory.available_permits() >= SECTIONS_BYTES_MAX;
        require(has_memory, LIMIT_EXCEEDED, TOO_MANY_WAITING)?;
        let (method, target) = message.management_request().ok_or_else(|| {
            amqp_error(
                INVALID_FIELD,
                "a request needs the properties subject and to",
            )
        })?;

        // A count or a purge includes what the client has settled before.
        self.receiver.flush().await?;
        let body = message.body_value().unwrap_or_default();
        let response =
            management::handle_request(&self.setup.connection, method, target, &body).await?;
        let encoded = message
            .encode_management_response(response.status, &response.body)
            .into_boxed_slice();
        let bytes = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
        let memory = self
            .setup
            .management_memory
            .clone()
            .try_acquire_many_owned(bytes);
        let memory = memory.map_err(|_| amqp_error(LIMIT_EXCEEDED, TOO_MANY_WAITING))?;
        self.management_responses
            .push_back((encoded.into(), memory));
        Ok(())
    }

    fn management_response_link(&self) -> Option<u32> {
        self.links
            .iter()
            .filter(|(_, link)| matches!(link.role, LinkRole::ManagementResponses))
            .map(|(handle, _)| *handle)
            .min()
    }

    /// Makes the next response of `/management` the outgoing transfer, if its link has credit.
    /// Returns whether it did. Without such a link, all responses are dropped.
    pub(super) fn start_management_response(&mut self) -> bool {
        if self.management_responses.is_empty() {
            return false;
        }

        let Some(handle) = self.management_response_link() else {
            self.management_responses.clear();
            return false;
        };
        let Some(link) = self.links.get_mut(&handle).filter(|link| link.credit > 0) else {
            return false;
        };
        let Some((response, _memory)) = self.management_responses.pop_front() else {
            return false;
        };
        link.delivery_count = link.delivery_count.wrapping_add(1);
        link.credit -= 1;

        let parts = [response, Bytes::new()];
        self.outgoing_transfer = Some(OutgoingTransfer {
            handle,
            tag: self.receiver.allocate_tag(),
            is_settled: true,
            parts,
        });
        true
    }
}
