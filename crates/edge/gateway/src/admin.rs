//! The requests of the command line, which reaches a node only through its Kafka listener.
//!
//! A request is a JSON object with one name, inside an Envelope request. Its handler calls
//! operations of an [`Agent`], which check the permissions. The routes of the HTTP API call the
//! same operations.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::admin::{ExecutionMode, RecoverPartitions};
use broker::security::Caller;
use broker::{ADMIN_REQUEST_PREFIX, BalanceCommand};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::finding;
use crate::gateway::Gateway;
use crate::operations::accounts::Accounts;
use crate::operations::backup::BackupRequest;
use crate::operations::certificates::CertificateRequest;
pub use crate::operations::redrive::{
    DeadLetterAction, LEASE_RETRY_BACKOFF, SettleDeadLetters, SettledDeadLetters,
};
pub use crate::operations::settings::PreviewNodeSetting;
use crate::operations::users::UserRequest;

/// The client id of the command line, for quotas and ACLs.
const CLIENT_ID: &str = "walser-cli";

/// An operator's request, or an enum of several.
pub trait AdminRequest: Serialize + DeserializeOwned + Send + 'static {
    /// Its name in JSON, which never changes.
    const NAME: &'static str;

    /// Performs the request for the agent's caller. Returns the result, encoded with
    /// [`encode_response`].
    fn handle(self, agent: Agent) -> impl Future<Output = Vec<u8>> + Send;

    /// Encodes the request as the body of an Envelope request.
    fn encode(&self) -> Vec<u8> {
        encode(Self::NAME, self)
    }
}

/// Encodes a request as the body of an Envelope request: a fixed prefix, then `{name: request}` in
/// JSON.
///
/// This is [`AdminRequest::encode`] for a caller that cannot name the type of the request.
pub fn encode(name: &str, request: &impl Serialize) -> Vec<u8> {
    let request_by_name = BTreeMap::from([(name, request)]);
    [
        ADMIN_REQUEST_PREFIX,
        &serde_json::to_vec(&request_by_name).unwrap_or_default(),
    ]
    .concat()
}

/// Encodes the result of a request as JSON for the command line.
pub fn encode_response<T: Serialize>(result: &Result<T>) -> Vec<u8> {
    serde_json::to_vec(result).unwrap_or_default()
}

/// Decodes a response that [`encode_response`] has encoded.
pub fn decode_response<T: DeserializeOwned>(response: &[u8]) -> Result<T> {
    serde_json::from_slice(response).map_err(|error| {
        Kind::Failed.error(format_args!("The node's answer cannot be read: {error}"))
    })?
}

type ResponseFuture = BoxFuture<'static, Vec<u8>>;
type Handler = fn(&str, Agent) -> serde_json::Result<ResponseFuture>;

/// The handlers of a gateway, by the names of their requests.
#[derive(Default)]
struct Handlers {
    by_name: RwLock<BTreeMap<&'static str, Handler>>,
}

impl Gateway {
    /// Registers the handler for requests of type `A`.
    pub fn register_admin_handler<A: AdminRequest>(&self) {
        let handler: Handler = |arguments_json, agent| {
            Ok(serde_json::from_str::<A>(arguments_json)?
                .handle(agent)
                .boxed())
        };
        self.extension_or_init(Handlers::default)
            .by_name
            .write()
            .insert(A::NAME, handler);
    }

    /// Registers the built-in admin handlers, and starts to serve the requests of other nodes and
    /// of the command line.
    ///
    /// Attach all protocols before calling this.
    pub fn start_serving(self: &Arc<Gateway>) {
        self.register_admin_handler::<finding::FindRequest>();
        self.register_admin_handler::<GetStampPolicy>();
        self.register_admin_handler::<ConsumedLetters>();
        self.register_admin_handler::<Accounts>();
        self.register_admin_handler::<BackupRequest>();
        self.register_admin_handler::<CertificateRequest>();
        self.register_admin_handler::<UserRequest>();
        self.register_admin_handler::<SettleDeadLetters>();
        self.register_admin_handler::<PreviewNodeSetting>();
        self.register_admin_handler::<BalanceCommand>();
        self.register_admin_handler::<RecoverPartitions>();

        self.router.link().complete_handlers();
        // The broker keeps the handler, so a strong reference would form a cycle.
        let gateway = Arc::downgrade(self);
        self.register_dead_letter_queue_lookup();
        let dispatcher = self.broker.admin_dispatcher();
        dispatcher.set_handler(move |caller, request| {
            Some(
                dispatch_request(gateway.upgrade()?, caller, request).unwrap_or_else(|error| {
                    let error = Kind::Unsupported
                        .error(format_args!("The node does not know this request: {error}"));
                    std::future::ready(encode_response::<()>(&Err(error))).boxed()
                }),
            )
        });
    }
}

/// Decodes a request of the form `{name: arguments}`, and calls the handler for its name. Fails if
/// there is no such handler.
fn dispatch_request(
    gateway: Arc<Gateway>,
    caller: Caller,
    request: &[u8],
) -> serde_json::Result<ResponseFuture> {
    let arguments_by_name: BTreeMap<&str, &RawValue> = serde_json::from_slice(request)?;
    let handlers = gateway.extension::<Handlers>();
    let matching_handler = arguments_by_name
        .iter()
        .find_map(|(name, arguments)| Some((*handlers.by_name.read().get(name)?, arguments.get())));
    let unknown_request_error =
        || serde::de::Error::custom("it is older, or built without that protocol");
    let (handler, arguments_json) = matching_handler.ok_or_else(unknown_request_error)?;
    handler(
        arguments_json,
        Agent::new(gateway, caller, CLIENT_ID.into()),
    )
}

impl AdminRequest for finding::FindRequest {
    const NAME: &'static str = "find";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.handle_find_request(self).await)
    }
}

impl AdminRequest for BalanceCommand {
    const NAME: &'static str = "balance";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.send_balancer_command(self).await)
    }
}

impl AdminRequest for RecoverPartitions {
    const NAME: &'static str = "recover_partitions";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.execute(self, ExecutionMode::Apply).await)
    }
}

impl AdminRequest for PreviewNodeSetting {
    const NAME: &'static str = "preview_node_setting";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.overriding_cluster_value(self).await)
    }
}

impl AdminRequest for SettleDeadLetters {
    const NAME: &'static str = "settle_letters";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.settle_dead_letters(self).await)
    }
}

impl AdminRequest for UserRequest {
    const NAME: &'static str = "users";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            UserRequest::Delete(user) => encode_response(&agent.delete_user(&user).await),
            UserRequest::CheckDeletion(user) => {
                encode_response(&agent.check_user_deletion(&user).await)
            }
            UserRequest::Salt(user) => encode_response(&agent.password_salt(&user)),
            UserRequest::HasCredential(user, hash, credential) => {
                encode_response(&agent.has_credential(&user, hash, &credential))
            }
        }
    }
}

/// [`Agent::stamp_policy`]
#[derive(Debug, Serialize, Deserialize)]
pub struct GetStampPolicy;

impl AdminRequest for GetStampPolicy {
    const NAME: &'static str = "stamp_policy";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&Ok(agent.stamp_policy()))
    }
}

/// [`Agent::consumed_dead_letters`] of a topic.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConsumedLetters(pub String);

impl AdminRequest for ConsumedLetters {
    const NAME: &'static str = "consumed_letters";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.consumed_dead_letters(&self.0).await)
    }
}

/// [`Agent::import_accounts`]
impl AdminRequest for Accounts {
    const NAME: &'static str = "import_accounts";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&agent.import_accounts(self).await)
    }
}

/// [`Agent::handle_backup_request`]. A successful response is binary, marked by a leading zero
/// byte, because JSON would make it four times as large.
impl AdminRequest for BackupRequest {
    const NAME: &'static str = "backup";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match agent.handle_backup_request(self, vec![0]).await {
            Ok(response) => response,
            Err(error) => encode_response::<()>(&Err(error)),
        }
    }
}

impl AdminRequest for CertificateRequest {
    const NAME: &'static str = "certificates";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            CertificateRequest::Revoke { id, subject } => {
                encode_response(&agent.revoke_key(id, subject).await)
            }
            CertificateRequest::ListRevoked => encode_response(&agent.revoked_keys()),
            CertificateRequest::RevokeTokens { user } => {
                encode_response(&agent.revoke_tokens(user).await)
            }
            CertificateRequest::CountTokens { user } => {
                encode_response(&agent.count_tokens(user).await)
            }
        }
    }
}
