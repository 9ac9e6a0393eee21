//! Sends requests to the registry's leader.

use super::shard::LocalRegistry;
use gateway::link::{self, Effect};
use gateway::{InternalClient, unavailable};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

use broker::internal::SCHEMAS_TOPIC;
use gateway::{Error, Kind};
use registry::{Registry, RegistryErrorCode, Reply, Request, SchemaRegistryError};

use crate::limits::REGISTRY_WAIT;

/// What a node keeps for the registry.
pub(crate) struct RegistryClient {
    pub remote: Arc<InternalClient>,
    /// The registry, if this node leads it.
    pub local_registry: LocalRegistry,
    /// Limits the threads that parse and compare schemas.
    #[cfg(feature = "schemas")]
    pub parser_permits: Arc<tokio::sync::Semaphore>,
    /// Limits the calls that hold references and earlier versions in memory.
    #[cfg(feature = "schemas")]
    pub submission_permits: tokio::sync::Semaphore,
}

/// A request to the registry.
#[derive(Clone, Serialize, Deserialize)]
struct LeaderRequest {
    json: String,
    /// Only the sending node knows this.
    #[serde(skip)]
    effect: Option<Effect>,
}

/// The leader's response.
#[derive(Clone, Serialize, Deserialize)]
struct JsonResponse(String);

impl LeaderRequest {
    fn encode(request: &Request) -> Result<LeaderRequest, SchemaRegistryError> {
        let json = serde_json::to_string(request)
            .map_err(|error| RegistryErrorCode::FAILED.with_message(error))?;
        let effect = match request {
            // A repetition could hit a version that was registered since the first attempt.
            Request::DeleteSubject { .. } | Request::DeleteVersion { .. } => Effect::Write,
            _ if request.may_write() => Effect::IdempotentWrite,
            _ => Effect::Read,
        };
        Ok(LeaderRequest {
            json,
            effect: Some(effect),
        })
    }
}

impl link::Request for LeaderRequest {
    const NAME: &'static str = "schemas";
    type Response = gateway::Result<JsonResponse>;

    /// A node that the cluster has excluded must not repeat a change, which could undo a later one.
    fn effect(&self) -> Effect {
        self.effect.unwrap_or(Effect::Read)
    }
}

impl RegistryClient {
    pub(crate) fn new(remote: Arc<InternalClient>) -> RegistryClient {
        RegistryClient {
            local_registry: LocalRegistry::new(remote.replicas.clone()),
            remote,
            #[cfg(feature = "schemas")]
            parser_permits: Arc::new(tokio::sync::Semaphore::new(crate::limits::PARSERS_MAX)),
            #[cfg(feature = "schemas")]
            submission_permits: tokio::sync::Semaphore::new(crate::limits::SUBMISSIONS_MAX),
        }
    }

    /// Handles a registry request that a node has sent to this node as the leader of `__schemas`.
    /// The request and the response travel as JSON.
    async fn handle(self: Arc<Self>, encoded: LeaderRequest) -> gateway::Result<JsonResponse> {
        let request =
            serde_json::from_str(&encoded.json).map_err(|error| Kind::Invalid.error(error))?;
        let response = self
            .local_registry
            .handle(request)
            .await
            .map_err(unavailable)?;
        serde_json::to_string(&response)
            .map(JsonResponse)
            .map_err(|error| Kind::Failed.error(error))
    }
}

pub(crate) fn to_registry_error(Error { kind, message }: Error) -> SchemaRegistryError {
    let code = match kind {
        Kind::Denied => RegistryErrorCode::DENIED,
        Kind::TimedOut => RegistryErrorCode::TIMED_OUT,
        Kind::Unavailable | Kind::NoTopic | Kind::Busy => RegistryErrorCode::NO_LEADER,
        _ => RegistryErrorCode::FAILED,
    };
    code.with_message(message)
}

pub(crate) fn has_schemas_topic(client: &RegistryClient) -> bool {
    client
        .remote
        .node()
        .image()
        .topic(SCHEMAS_TOPIC)
        .is_some_and(|topic| topic.internal)
}

/// Sends a request to the leader of the schema registry's topic, and retries during a change of
/// leader. Before that topic exists, reads get the result of an empty registry, and changes are
/// rejected.
pub(crate) async fn call_leader(
    client: &RegistryClient,
    request: &Request,
    timeout: Duration,
) -> Result<Reply, SchemaRegistryError> {
    let node = client.remote.node();
    RegistryErrorCode::NO_LEADER.ensure(
        !node.is_cut_off_from_quorum(),
        "The node cannot reach a majority of the cluster.",
    )?;
    if !has_schemas_topic(client) {
        // Another node may just have created it.
        env::clock::timeout(timeout, Box::pin(node.wait_until_applied())).await;
    }

    if !has_schemas_topic(client) {
        // Run the request on an empty registry. The time 0 does not matter, because a request that
        // would write records is rejected.
        let (reply, records) = Registry::default().handle(0, request.clone());
        RegistryErrorCode::NO_LEADER.ensure(
            records.is_empty(),
            "The topic of the registry does not exist yet.",
        )?;
        return reply;
    }

    let encoded = LeaderRequest::encode(request)?;
    let router = &client.remote.router;
    let topic_partition = (SCHEMAS_TOPIC.into(), 0);
    let call = router.call_leader(&topic_partition, &encoded, router.deadlines_after(timeout));
    let response = Box::pin(call).await.map_err(to_registry_error)?;
    serde_json::from_str(&response.0)
        .map_err(|error| RegistryErrorCode::FAILED.with_message(error))?
}

/// Serves the registry requests of other nodes. Also lets this node's partitions look up the schema
/// ids of a subject, to validate produced records. A failed look-up gives `None`.
pub(crate) fn serve(client: &Arc<RegistryClient>) {
    client.remote.router.serve(client, RegistryClient::handle);
    let weak = Arc::downgrade(client);
    client
        .remote
        .replicas
        .schema_gate
        .set_registry_lookup(move |subject| {
            let client = weak.upgrade();
            Box::pin(async move {
                match call_leader(&*client?, &Request::Marks { subject }, REGISTRY_WAIT).await {
                    Ok(Reply::Marks(schema_ids)) => Some(schema_ids),
                    _ => None,
                }
            })
        });
}

#[cfg(test)]
mod tests {
    use gateway::link::Request as _;

    use super::*;

    #[test]
    fn a_deletion_whose_outcome_is_unknown_is_not_repeated() {
        let may_repeat = |request| {
            LeaderRequest::encode(&request)
                .unwrap()
                .effect()
                .may_repeat()
        };
        assert!(!may_repeat(Request::DeleteSubject {
            subject: "orders".into(),
            permanent: false,
        }));
        assert!(!may_repeat(Request::DeleteVersion {
            subject: "orders".into(),
            version: 1,
            permanent: true,
        }));
        assert!(may_repeat(Request::Reserve { id: 7 }));
    }
}
