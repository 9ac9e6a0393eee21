//! The context of one request: its header, its peer and its permissions. It also encodes the response.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::access::QuotaKind;
use broker::admin::{AdminOperation, Author, Mode, Outcome, Throttling};
use broker::security::Caller;
use wire::{ApiKey, Response, Str, frame};

use crate::answer::{Answer, Closing};
use crate::output::FilePiece;
use crate::rights::Rights;

/// The header of a request and its peer.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) version: i16,
    pub(crate) client_id: Option<Str>,
    pub(crate) peer: SocketAddr,
    /// The sender's permissions and quotas. `None` on a broker without authentication and quotas.
    pub(crate) rights: Option<Arc<Rights>>,
    pub(crate) correlation_id: i32,
    pub(crate) api: ApiKey,
    /// Times some requests. A handler drops its call when it has answered.
    pub(crate) _stopwatch: Option<Arc<env::timings::Stopwatch<'static>>>,
}

impl Call {
    /// The user whose per-user limits the request counts against. `None` without a login.
    pub(crate) fn user(&self) -> Option<&Arc<str>> {
        self.rights.as_ref()?.caller.user()
    }

    /// Carries out administrative operations for the sender, and pauses its connection if they exceed its quota.
    pub(crate) async fn execute<O: AdminOperation>(
        &self,
        broker: &Arc<Broker>,
        operations: Vec<O>,
        mode: Mode,
    ) -> Vec<Outcome<O>> {
        let Some(rights) = &self.rights else {
            let caller = self.caller(broker);
            let author = Author { caller, client: "".into(), throttling: Throttling::Exempt };
            return broker.administration().execute(author, operations, mode).await;
        };

        // Only these versions know the error for an exceeded quota (KIP-599).
        let throttling = match (self.api, self.version) {
            (ApiKey::CreateTopics, 6..)
            | (ApiKey::DeleteTopics, 5..)
            | (ApiKey::CreatePartitions, 3..) => Throttling::Refuse,
            (ApiKey::CreateTopics | ApiKey::DeleteTopics | ApiKey::CreatePartitions, _) => {
                Throttling::Pause
            }
            _ => Throttling::Exempt,
        };
        let outcomes =
            broker.administration().execute(rights.author(throttling), operations, mode).await;
        if throttling != Throttling::Exempt {
            rights.charge(QuotaKind::Mutations, 0.0);
        }
        outcomes
    }

    /// Like [`Call::execute`], for one operation.
    pub(crate) async fn execute_one<O: AdminOperation>(
        &self,
        broker: &Arc<Broker>,
        operation: O,
        mode: Mode,
    ) -> Outcome<O> {
        self.execute(broker, vec![operation], mode).await.swap_remove(0)
    }

    /// Encodes a response.
    pub(crate) fn answer<R: Response>(&self, response: &R) -> Answer {
        self.answer_with(response, &[])
    }

    /// Encodes a response that contains regions of files.
    pub(crate) fn answer_with<R: Response>(&self, response: &R, regions: &[FilePiece]) -> Answer {
        let finished = match &self.rights {
            None => None,
            // A permission was revoked while the fetch waited. Close the connection: the client's next fetch gets the error.
            Some(rights) if rights.has_lost(response) => {
                return Answer { closing: Some(Closing::Denied), ..Answer::broken() };
            }
            Some(rights) => rights.finish(response),
        };

        let response = finished.as_ref().unwrap_or(response);
        if let Some(code) = wire::Value::first_error(response) {
            monitor::requests::count_error(self.api, code);
        }

        match frame::encode_response(self.version, self.correlation_id, response) {
            Ok(encoded) => Answer::new(encoded, regions),
            Err(error) => {
                // A bug: the response has a field that its version lacks. Later replies would be taken
                // for this one, so the connection has to end.
                tracing::error!(api = R::NAME, version = self.version, %error, "cannot encode");
                Answer::broken()
            }
        }
    }

    /// The user that sent the request.
    pub(crate) fn caller(&self, broker: &Broker) -> Caller {
        match &self.rights {
            Some(rights) => rights.caller.clone(),
            None => broker.guard().anonymous(self.peer.ip()),
        }
    }

    /// A copy of the client id.
    pub(crate) fn client_name(&self) -> String {
        self.client_id.as_deref().unwrap_or_default().to_owned()
    }
}
