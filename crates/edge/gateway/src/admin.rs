//! The requests of the command line, which reaches a node only through its Kafka listener.
//!
//! A request is a JSON object with one name, inside an Envelope request. Its handler calls operations of an [`Agent`], which
//! check the permissions. The routes of the HTTP API call the same operations.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::admin::{Mode, RecoverPartitions};
use broker::security::Caller;
use broker::{ADMINISTERED, BalanceCommand};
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
pub use crate::operations::redrive::{LetterAction, SettleLetters, SettledLetters, TURN_PAUSE};
pub use crate::operations::settings::PreviewNodeSetting;
use crate::operations::users::UserRequest;

/// The client id of the command line, for quotas and ACLs.
const CLIENT_ID: &str = "walser-cli";

/// An operator's request, or an enum of several.
pub trait AdminRequest: Serialize + DeserializeOwned + Send + 'static {
    /// Its name in JSON, which never changes.
    const NAME: &'static str;

    /// Performs the request for the agent's caller. Returns the result, encoded with [`json`].
    fn handle(self, agent: Agent) -> impl Future<Output = Vec<u8>> + Send;

    /// Encodes the request as the body of an Envelope request.
    fn encode(&self) -> Vec<u8> {
        encode(Self::NAME, self)
    }
}

/// Encodes a request as the body of an Envelope request: a fixed prefix, then `{name: request}` in JSON.
///
/// This is [`AdminRequest::encode`] for a caller that cannot name the type of the request.
pub fn encode(name: &str, request: &impl Serialize) -> Vec<u8> {
    let request_by_name = BTreeMap::from([(name, request)]);
    [ADMINISTERED, &serde_json::to_vec(&request_by_name).unwrap_or_default()].concat()
}

/// Encodes the result of a request as JSON for the command line.
#[deprecated = "RN:pub:5431778:json:encode_response"]
pub fn json<T: Serialize>(result: &Result<T>) -> Vec<u8> {
    serde_json::to_vec(result).unwrap_or_default()
}

/// Decodes a response that [`json`] has encoded.
#[deprecated = "RN:pub:5925536:read:decode_response"]
pub fn read<T: DeserializeOwned>(response: &[u8]) -> Result<T> {
    serde_json::from_slice(response).map_err(|error| {
        Kind::Failed.because(format_args!("The node's answer cannot be read: {error}"))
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
    #[deprecated = "RN:pub:605192:administer:register_admin_handler"]
    pub fn administer<A: AdminRequest>(&self) {
        let handler: Handler = |arguments_json, agent| {
            Ok(serde_json::from_str::<A>(arguments_json)?.handle(agent).boxed())
        };
        self.part_or(Handlers::default).by_name.write().insert(A::NAME, handler);
    }

    /// Registers the built-in admin handlers, and starts to serve the requests of other nodes and of the command line.
    ///
    /// Attach all protocols before calling this.
    #[deprecated = "RN:pub:140849:open:start_serving"]
    pub fn open(self: &Arc<Gateway>) {
        self.administer::<finding::FindRequest>();
        self.administer::<GetStampPolicy>();
        self.administer::<ConsumedLetters>();
        self.administer::<Accounts>();
        self.administer::<BackupRequest>();
        self.administer::<CertificateRequest>();
        self.administer::<UserRequest>();
        self.administer::<SettleLetters>();
        self.administer::<PreviewNodeSetting>();
        self.administer::<BalanceCommand>();
        self.administer::<RecoverPartitions>();

        self.router.link().complete_handlers();
        let gateway = Arc::downgrade(self);
        self.register_dead_letter_queue_lookup();
        let inbox = self.broker.inbox();
        inbox.administer_with(move |caller, request| {
            Some(dispatch_request(gateway.upgrade()?, caller, request).unwrap_or_else(|error| {
                let error = Kind::Unsupported
                    .because(format_args!("The node does not know this request: {error}"));
                std::future::ready(json::<()>(&Err(error))).boxed()
            }))
        });
    }
}

/// Decodes a request of the form `{name: arguments}`, and calls the handler for its name. Fails if there is no such handler.
fn dispatch_request(
    gateway: Arc<Gateway>,
    caller: Caller,
    request: &[u8],
) -> serde_json::Result<ResponseFuture> {
    let arguments_by_name: BTreeMap<&str, &RawValue> = serde_json::from_slice(request)?;
    let handlers = gateway.part::<Handlers>();
    let matching_handler = arguments_by_name
        .iter()
        .find_map(|(name, arguments)| Some((*handlers.by_name.read().get(name)?, arguments.get())));
    let unknown_request_error =
        || serde::de::Error::custom("it is older, or built without that protocol");
    let (handler, arguments_json) = matching_handler.ok_or_else(unknown_request_error)?;
    handler(arguments_json, Agent::new(gateway, caller, CLIENT_ID.into()))
}

impl AdminRequest for finding::FindRequest {
    const NAME: &'static str = "find";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.handle_find_request(self).await)
    }
}

impl AdminRequest for BalanceCommand {
    const NAME: &'static str = "balance";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.steer_balancer(self).await)
    }
}

impl AdminRequest for RecoverPartitions {
    const NAME: &'static str = "recover_partitions";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.execute(self, Mode::Apply).await)
    }
}

impl AdminRequest for PreviewNodeSetting {
    const NAME: &'static str = "preview_node_setting";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.overruling_value(self).await)
    }
}

impl AdminRequest for SettleLetters {
    const NAME: &'static str = "settle_letters";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.settle_letters(self).await)
    }
}

impl AdminRequest for UserRequest {
    const NAME: &'static str = "users";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            UserRequest::Delete(user) => json(&agent.delete_user(&user).await),
            UserRequest::CheckDeletion(user) => json(&agent.check_user_deletion(&user).await),
            UserRequest::Salt(user) => json(&agent.password_salt(&user)),
            UserRequest::HasCredential(user, hash, credential) => {
                json(&agent.has_credential(&user, hash, &credential))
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
        json(&Ok(agent.stamp_policy()))
    }
}

/// [`Agent::consumed_letters`] of a topic.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConsumedLetters(pub String);

impl AdminRequest for ConsumedLetters {
    const NAME: &'static str = "consumed_letters";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.consumed_letters(&self.0).await)
    }
}

/// [`Agent::import_accounts`]
impl AdminRequest for Accounts {
    const NAME: &'static str = "import_accounts";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        json(&agent.import_accounts(self).await)
    }
}

/// [`Agent::back_up`]. Its bytes follow a zero byte, because JSON would make them four times as large.
impl AdminRequest for BackupRequest {
    const NAME: &'static str = "backup";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match agent.back_up(self, vec![0]).await {
            Ok(answer) => answer,
            Err(error) => json::<()>(&Err(error)),
        }
    }
}

impl AdminRequest for CertificateRequest {
    const NAME: &'static str = "certificates";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        match self {
            CertificateRequest::Revoke { id, subject } => {
                json(&agent.revoke_key(id, subject).await)
            }
            CertificateRequest::ListRevoked => json(&agent.revoked_keys()),
            CertificateRequest::RevokeTokens { user } => json(&agent.revoke_tokens(user).await),
        }
    }
}
