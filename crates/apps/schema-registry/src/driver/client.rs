//! Sends requests to the registry's leader.

use super::shard::Schemas;
use gateway::link::{self, Effect};
use gateway::{Remote, unavailable};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

use broker::internal::SCHEMAS_TOPIC;
use gateway::{Error, Kind};
use registry::{Code, Refusal, Registry, Reply, Request};

use crate::limits::REGISTRY_WAIT;

/// What a node keeps for the registry.
pub(crate) struct RegistryClient {
    pub remote: Arc<Remote>,
    /// The registry, if this node leads it.
    pub schemas: Schemas,
    /// Limits the threads that parse and compare schemas.
    #[cfg(feature = "schemas")]
    pub parsers: Arc<tokio::sync::Semaphore>,
    /// Limits the calls that hold references and earlier versions in memory.
    #[cfg(feature = "schemas")]
    pub submissions: tokio::sync::Semaphore,
}

/// A request to the registry.
#[derive(Clone, Serialize, Deserialize)]
struct Ask {
    json: String,
    /// Only the asking node knows this.
    #[serde(skip)]
    may_write: bool,
}

/// The answer.
#[derive(Clone, Serialize, Deserialize)]
struct Json(String);

impl Ask {
    fn of(request: &Request) -> Result<Ask, Refusal> {
        let json = serde_json::to_string(request).map_err(|it| Code::FAILED.because(it))?;
        Ok(Ask { json, may_write: request.may_write() })
    }
}

impl link::Request for Ask {
    const NAME: &'static str = "schemas";
    type Response = gateway::Result<Json>;

    /// A node that the cluster has excluded must not repeat a change, which could undo a later one.
    fn effect(&self) -> Effect {
        if self.may_write { Effect::IdempotentWrite } else { Effect::Read }
    }
}

impl RegistryClient {
    pub(crate) fn new(remote: Arc<Remote>) -> RegistryClient {
        RegistryClient {
            schemas: Schemas::new(remote.replicas.clone()),
            remote,
            #[cfg(feature = "schemas")]
            parsers: Arc::new(tokio::sync::Semaphore::new(crate::limits::PARSERS_MAX)),
            #[cfg(feature = "schemas")]
            submissions: tokio::sync::Semaphore::new(crate::limits::SUBMISSIONS_MAX),
        }
    }

    async fn answer(self: Arc<Self>, ask: Ask) -> gateway::Result<Json> {
        let request = serde_json::from_str(&ask.json).map_err(|it| Kind::Invalid.because(it))?;
        let answer = self.schemas.ask(request).await.map_err(unavailable)?;
        serde_json::to_string(&answer).map(Json).map_err(|it| Kind::Failed.because(it))
    }
}

pub(crate) fn refusal(Error { kind, message }: Error) -> Refusal {
    let code = match kind {
        Kind::Denied => Code::DENIED,
        Kind::TimedOut => Code::TIMED_OUT,
        Kind::Unavailable | Kind::NoTopic | Kind::Busy => Code::NO_LEADER,
        _ => Code::FAILED,
    };
    code.because(message)
}

pub(crate) fn exists(client: &RegistryClient) -> bool {
    client.remote.node().image().topic(SCHEMAS_TOPIC).is_some_and(|it| it.internal)
}

/// Sends a request to the registry's leader, and retries during a change of leader. Before its topic exists, the registry answers reads
/// as an empty one, and refuses changes.
pub(crate) async fn ask(
    client: &RegistryClient,
    request: &Request,
    within: Duration,
) -> Result<Reply, Refusal> {
    let node = client.remote.node();
    Code::NO_LEADER
        .unless(!node.is_cut_off(), "The node cannot reach a majority of the cluster.")?;
    if !exists(client) {
        // Another node may just have created it.
        env::clock::timeout(within, Box::pin(node.catch_up())).await;
    }

    if !exists(client) {
        let (reply, records) = Registry::default().take(0, request.clone());
        Code::NO_LEADER
            .unless(records.is_empty(), "The topic of the registry does not exist yet.")?;
        return reply;
    }

    let ask = Ask::of(request)?;
    let router = &client.remote.router;
    let place = (SCHEMAS_TOPIC.into(), 0);
    let asking = router.at_leader(&place, &ask, router.within(within));
    let done = Box::pin(asking).await.map_err(refusal)?;
    serde_json::from_str(&done.0).map_err(|it| Code::FAILED.because(it))?
}

/// Answers other nodes, and gives this node's partitions a way to ask for the ids of their subjects.
pub(crate) fn serve(client: &Arc<RegistryClient>) {
    client.remote.router.serve(client, RegistryClient::answer);
    let weak = Arc::downgrade(client);
    client.remote.replicas.schema_gate.ask_with(move |subject| {
        let client = weak.upgrade();
        Box::pin(async move {
            match ask(&*client?, &Request::Marks { subject }, REGISTRY_WAIT).await {
                Ok(Reply::Marks(marks)) => Some(marks),
                _ => None,
            }
        })
    });
}
