//! The pair of links to `/management`: requests arrive on one, and their answers leave on the other.

use bytes::Bytes;

use super::transfers::{IncomingTransfer, OutgoingTransfer};
use super::{Role, Session};
use crate::limits::SECTIONS_BYTES_MAX;
use crate::v1::failure::{Failure, INVALID_FIELD, LIMIT_EXCEEDED, NOT_ALLOWED, failure, require};
use crate::v1::frames::ACCEPTED;
use crate::v1::management;
use crate::v1::message::Received;
use crate::v1::types::Value;

const TOO_MANY_WAITING: &str = "too many answers of /management wait for credit";

impl Session {
    /// Carries out a request, and queues its answer.
    pub(super) async fn manage(
        &mut self,
        arrival: &IncomingTransfer,
        message: &Received<'_>,
    ) -> Result<(), Failure> {
        match self.answer_request(message).await {
            Ok(()) => self.answer(arrival, Value::composite(ACCEPTED, [])),
            Err(why) => self.reject(arrival, &why.unless_forced()?),
        }
        Ok(())
    }

    async fn answer_request(&mut self, message: &Received<'_>) -> Result<(), Failure> {
        require(
            self.answer_link().is_some(),
            NOT_ALLOWED,
            "the session has no link that receives from /management",
        )?;
        // Checked before the request has an effect. Only a longer response can still be refused after it.
        let has_memory = self.setup.management_memory.available_permits() >= SECTIONS_BYTES_MAX;
        require(has_memory, LIMIT_EXCEEDED, TOO_MANY_WAITING)?;
        let (method, target) = message.request().ok_or_else(|| {
            failure(INVALID_FIELD, "a request needs the properties subject and to")
        })?;

        // A count or a purge includes what the client has settled before.
        self.receiver.flush().await?;
        let body = message.value().unwrap_or_default();
        let response = management::serve(&self.setup.connection, method, target, &body).await?;
        let encoded = message.response(response.status, &response.body).into_boxed_slice();
        let bytes = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
        let memory = self.setup.management_memory.clone().try_acquire_many_owned(bytes);
        let memory = memory.map_err(|_| failure(LIMIT_EXCEEDED, TOO_MANY_WAITING))?;
        self.answers.push_back((encoded.into(), memory));
        Ok(())
    }

    fn answer_link(&self) -> Option<u32> {
        self.links
            .iter()
            .filter(|(_, link)| matches!(link.role, Role::Answers))
            .map(|(handle, _)| *handle)
            .min()
    }

    /// Prepares the next answer for sending, if its link has credit. Returns whether it has.
    pub(super) fn begin_answer(&mut self) -> bool {
        if self.answers.is_empty() {
            return false;
        }

        let Some(handle) = self.answer_link() else {
            self.answers.clear();
            return false;
        };
        let Some(link) = self.links.get_mut(&handle).filter(|link| link.credit > 0) else {
            return false;
        };
        let Some((response, _memory)) = self.answers.pop_front() else { return false };
        link.count = link.count.wrapping_add(1);
        link.credit -= 1;

        let parts = [response, Bytes::new()];
        self.sending = Some(OutgoingTransfer {
            handle,
            tag: self.receiver.take_tag(),
            is_settled: true,
            parts,
        });
        true
    }
}
