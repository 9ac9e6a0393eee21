//! The context of one request: its header, its peer and its permissions. It also encodes the
//! response.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::access::QuotaKind;
use broker::admin::{AdminOperation, AdminResult, ExecutionMode, QuotaEnforcement, Requester};
use broker::limits::REQUEST_ARRAY_BYTES_MAX;
use broker::security::Caller;
use bytes::Bytes;
use wire::{ApiKey, Request, Response, Str, frame};

use crate::authorizer::RequestAuthorizer;
use crate::output::FileChunk;
use crate::reply::{CloseAfter, EncodedResponse};

/// The header of a request and its peer.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) version: i16,
    pub(crate) client_id: Option<Str>,
    pub(crate) peer_address: SocketAddr,
    /// The sender's permissions and quotas. `None` on a broker without authentication and quotas.
    pub(crate) authorizer: Option<Arc<RequestAuthorizer>>,
    pub(crate) correlation_id: i32,
    pub(crate) api_key: ApiKey,
    /// Measures the latency of sampled requests. It stops when the handler drops this context after
    /// responding.
    pub(crate) _stopwatch: Option<Arc<env::timings::Stopwatch<'static>>>,
}

impl RequestContext {
    /// Decodes the body of the request. `Err` says why the version is not served or the body is
    /// malformed.
    pub(crate) fn decode_request<R: Request>(&self, mut body: Bytes) -> Result<R, String> {
        if !R::VERSIONS.contains(&self.version) {
            return Err(format!(
                "{} version {} is not served",
                R::NAME,
                self.version
            ));
        }
        R::decode_with_array_limit(&mut body, self.version, REQUEST_ARRAY_BYTES_MAX)
            .map_err(|error| error.to_string())
    }

    /// The user whose per-user limits the request counts against. `None` without a login.
    pub(crate) fn user(&self) -> Option<&Arc<str>> {
        self.authorizer.as_ref()?.caller.user()
    }

    /// Executes admin operations as the request's principal, and returns one outcome for each. They
    /// count against the controller mutation quota (KIP-599), and the connection is throttled if
    /// that is exceeded.
    pub(crate) async fn execute_admin<O: AdminOperation>(
        &self,
        broker: &Arc<Broker>,
        operations: Vec<O>,
        mode: ExecutionMode,
    ) -> Vec<AdminResult<O>> {
        let Some(authorizer) = &self.authorizer else {
            // Without authorization and quotas there is nothing to throttle.
            let requester = Requester::without_quota(self.caller(broker));
            return broker
                .administration()
                .execute(requester, operations, mode)
                .await;
        };

        // Newer versions know the error for an exceeded quota (KIP-599), so they are rejected.
        // Older ones are only paused. Other APIs have no such quota.
        let throttling = match (self.api_key, self.version) {
            (ApiKey::CreateTopics, 6..)
            | (ApiKey::DeleteTopics, 5..)
            | (ApiKey::CreatePartitions, 3..) => QuotaEnforcement::Reject,
            (ApiKey::CreateTopics | ApiKey::DeleteTopics | ApiKey::CreatePartitions, _) => {
                QuotaEnforcement::Pause
            }
            _ => QuotaEnforcement::Exempt,
        };
        let outcomes = broker
            .administration()
            .execute(authorizer.admin_requester(throttling), operations, mode)
            .await;
        if throttling != QuotaEnforcement::Exempt {
            // Charging zero only pauses the connection for any quota debt that the operations have
            // left.
            authorizer.charge_quota(QuotaKind::Mutations, 0.0);
        }
        outcomes
    }

    /// Like [`RequestContext::execute_admin`], for one operation.
    pub(crate) async fn execute_one_admin<O: AdminOperation>(
        &self,
        broker: &Arc<Broker>,
        operation: O,
        mode: ExecutionMode,
    ) -> AdminResult<O> {
        self.execute_admin(broker, vec![operation], mode)
            .await
            .swap_remove(0)
    }

    /// Encodes a response.
    pub(crate) fn encode_response<R: Response>(&self, response: &R) -> EncodedResponse {
        self.encode_response_with_files(response, &[])
    }

    /// Encodes a response whose records may refer to `file_chunks`, which are sent straight from
    /// segment files. Before that, the authorizer charges quotas, and adds authorization errors and
    /// the throttle time.
    pub(crate) fn encode_response_with_files<R: Response>(
        &self,
        response: &R,
        file_chunks: &[FileChunk],
    ) -> EncodedResponse {
        let amended = match &self.authorizer {
            None => None,
            // A permission was revoked while the fetch waited. Close the connection: the client's
            // next fetch gets the error.
            Some(authorizer) if authorizer.has_lost_read_permission(response) => {
                return EncodedResponse {
                    close_after: Some(CloseAfter::PermissionRevoked),
                    ..EncodedResponse::close_connection()
                };
            }
            Some(authorizer) => authorizer.finish_response(response),
        };

        let response = amended.as_ref().unwrap_or(response);
        if let Some(code) = wire::Value::first_error(response) {
            monitor::requests::count_error(self.api_key, code);
        }

        match frame::encode_response(self.version, self.correlation_id, response) {
            Ok(encoded) => EncodedResponse::new(encoded, file_chunks),
            Err(error) => {
                // A bug: the response has a field that its version lacks. Later replies would be
                // taken for this one, so the connection has to end.
                tracing::error!(api = R::NAME, version = self.version, %error, "cannot encode");
                EncodedResponse::close_connection()
            }
        }
    }

    /// The user that sent the request.
    pub(crate) fn caller(&self, broker: &Broker) -> Caller {
        match &self.authorizer {
            Some(authorizer) => authorizer.caller.clone(),
            None => broker.guard().anonymous(self.peer_address.ip()),
        }
    }

    /// A copy of the client id.
    pub(crate) fn client_id_string(&self) -> String {
        self.client_id.as_deref().unwrap_or_default().to_owned()
    }
}
