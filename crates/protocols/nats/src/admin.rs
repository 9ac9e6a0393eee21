//! What operators see of services and do to them.

#[cfg(feature = "http")]
mod buckets;
pub mod instances;
pub mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;

use crate::agent::NatsAgent;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use actors::ServiceStats;
use broker::access::{Action, Resource};
use broker::admin::{
    Administration, ChangePlan, DONE, ExecutionMode, SingleOperation, value_change,
};
use broker::internal::ACTORS_TOPIC;
use broker::{CreateTopic, SubmitMode};
use gateway::limits::NODE_TIMEOUT;
use gateway::{Kind, Result, not_found, retry_while_unavailable, unavailable};
use serde::{Deserialize, Serialize};
use serde_json::json;
use subjects::service::Mode;
use subjects::{Message, OwnedMessage, headers};

use crate::driver::node_requests::keep_busiest;
use crate::driver::reserved::BROKER_API_PREFIX;
use crate::driver::router::SubjectRouter;
use crate::driver::signal::{NodeRequest, NodeResponse};
use crate::driver::sink::DeliveryBatch;

/// The most actors in one response.
const LISTED_MAX: usize = 10_000;

/// A declared service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Service {
    /// Its pattern.
    pub pattern: Arc<str>,
    /// Its declaration.
    pub mode: Mode,
    /// The connections that subscribe to it in a queue group.
    pub workers: usize,
    /// Its live actors, or its running timers.
    pub live: u64,
    /// The calls that wait or run.
    pub waiting: u64,
    /// The service's calls, ticks or stored events. The count of a node or partition resets when
    /// the node restarts or the partition moves.
    pub calls: u64,
    /// Those of them that have failed.
    pub errors: u64,
    /// The calls in a second, over the last few.
    pub calls_per_second: f64,
    /// The errors in a second, over the last few.
    pub errors_per_second: f64,
}

/// An actor with an activation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct LiveActor {
    /// Its key.
    pub key: String,
    /// The connection of the actor's worker: the node, and the connection's number on that node.
    pub worker: String,
    /// Its calls that wait or run.
    pub waiting: usize,
}

/// What happens to the states, reminders and replies of a service's actors when it is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredData {
    Keep,
    Purge,
}

/// The admin operation that changes a service. Returns false if there was nothing to delete.
struct ChangeService {
    agent: NatsAgent,
    pattern: String,
    change: ServiceChange,
}

enum ServiceChange {
    Declare(Mode),
    Delete,
    /// Deletes what the service's actors have stored.
    Purge,
}

impl SingleOperation for ChangeService {
    type Output = bool;
    type Error = gateway::Error;

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        let image = self.agent.gateway().image();
        let old = image.services().get(&self.pattern).map(|old| json!(old));
        let (name, changes) = match &self.change {
            ServiceChange::Declare(new) => (
                "DeclareService",
                vec![value_change("mode", old, Some(json!(new)))],
            ),
            ServiceChange::Delete => ("DeleteService", vec![value_change("mode", old, None)]),
            ServiceChange::Purge => ("PurgeService", Vec::new()),
        };
        ChangePlan::new(name, &self.pattern, changes)
    }

    async fn apply(self, _: &Administration, submit_mode: &SubmitMode) -> Result<bool> {
        let (agent, pattern) = (self.agent, self.pattern);
        agent.require_node_available()?;
        let image = agent.gateway().image();
        match &self.change {
            ServiceChange::Declare(mode) => image
                .services()
                .check(&pattern, mode)
                .map(drop)
                .map_err(|error| Kind::Invalid.error(error))?,
            ServiceChange::Delete if image.services().get(&pattern).is_none() => return Ok(false),
            ServiceChange::Delete | ServiceChange::Purge => {}
        }
        if matches!(submit_mode, SubmitMode::ValidateOnly) {
            return Ok(true);
        }

        let declaration = match self.change {
            ServiceChange::Declare(mode) => {
                agent.create_service_topic(&mode).await?;
                Some(mode)
            }
            ServiceChange::Delete => None,
            ServiceChange::Purge => return agent.purge_actors(&pattern).await,
        };
        agent
            .router
            .store_declaration(&pattern, declaration, submit_mode)
            .await?;
        Ok(true)
    }

    fn audit_result(is_changed: &bool) -> Option<String> {
        is_changed.then(|| DONE.to_owned())
    }
}

impl NatsAgent {
    async fn change_service(&self, pattern: &str, change: ServiceChange) -> Result<bool> {
        let operation = ChangeService {
            agent: self.clone(),
            pattern: pattern.to_owned(),
            change,
        };
        self.execute(operation, ExecutionMode::Apply).await
    }

    /// Declares a service, or changes its options. A service turns the messages of a subject
    /// pattern into calls of actors (`Keyed`), periodic pushes (`Timed`) or records of a topic
    /// (`Bound`). Creates the topic that it needs, and returns once all live nodes act on it.
    pub async fn declare_service(&self, pattern: &str, mode: Mode) -> Result<()> {
        self.change_service(pattern, ServiceChange::Declare(mode))
            .await
            .map(drop)
    }

    /// Creates the topic that a service needs, unless it exists.
    async fn create_service_topic(&self, mode: &Mode) -> Result<()> {
        let image = self.gateway().image();
        let internal_client = self.router.internal_client();
        match mode {
            Mode::Keyed(_) => {
                drop(
                    internal_client
                        .ensure_topic(
                            ACTORS_TOPIC,
                            internal_client.replicas.auto_create(ACTORS_TOPIC),
                        )
                        .await?,
                );
            }
            Mode::Timed { .. } => {}
            // ACLs on the service's subjects will open the topic to others, so the caller must be
            // able to write and read it.
            Mode::Bound(topic) => {
                self.require_topic_change(Action::Write, topic)?;
                self.require(Action::Read, Resource::topic(topic))?;
                if image.topic(topic).is_none() {
                    self.get_or_create_topic(CreateTopic {
                        name: topic.to_string(),
                        ..CreateTopic::default()
                    })
                    .await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the declaration of the service with this subject pattern. A purge also deletes what
    /// its actors have stored, even if the declaration is gone already. Fails if there was nothing
    /// to delete.
    pub(crate) async fn delete_service(
        &self,
        pattern: &str,
        stored_data: StoredData,
    ) -> Result<()> {
        let mut is_found = self.change_service(pattern, ServiceChange::Delete).await?;
        if stored_data == StoredData::Purge {
            is_found |= self.change_service(pattern, ServiceChange::Purge).await?;
        }
        is_found
            .then_some(())
            .ok_or_else(|| not_found("service", pattern))
    }

    /// Deletes what the actors of a service have stored. Returns whether there was anything.
    async fn purge_actors(&self, pattern: &str) -> Result<bool> {
        let router = &self.router;
        let image = self.gateway().image();
        let shard_count = image
            .topic(ACTORS_TOPIC)
            .map_or(0, |topic| topic.partitions.len());
        let mut is_found = false;
        // The actors are spread over the partitions (shards) of `__actors`, so each leader has to
        // delete its part.
        for shard_index in (0..).take(shard_count) {
            let purge = || async move {
                let node = router
                    .shard_leader(shard_index)
                    .ok_or_else(|| unavailable("A partition of __actors has no leader."))?;
                match router
                    .call_node(
                        node,
                        NodeRequest::Purge(pattern.to_owned(), shard_index),
                        NODE_TIMEOUT,
                    )
                    .await
                {
                    Some(NodeResponse::Purged(had_records)) => Ok(had_records),
                    _ => Err(unavailable("Some states are not deleted yet; try again.")),
                }
            };
            // Retries while the shard has no leader that is ready.
            is_found |= retry_while_unavailable(purge).await?;
        }
        Ok(is_found)
    }

    /// Lists the declared services, each with its number of workers and its call stats, summed over
    /// the nodes that respond.
    pub async fn services(&self) -> Result<Vec<Service>> {
        self.require_cluster_permission(Action::Describe)?;
        let router = &self.router;
        let services = self.gateway().image().services().clone();
        if services.iter().next().is_none() {
            return Ok(Vec::new());
        }

        let mut totals = BTreeMap::<Arc<str>, (ServiceStats, [f64; 2])>::new();
        for response in router.call_all_nodes(NodeRequest::ServiceStats).await {
            let NodeResponse::ServiceStats(node_stats) = response else {
                continue;
            };
            for (pattern, stats, [calls, errors]) in node_stats {
                let (total, [calls_per_second, errors_per_second]) =
                    totals.entry(pattern).or_default();
                *total = *total + stats;
                *calls_per_second += calls;
                *errors_per_second += errors;
            }
        }

        // A worker is a member of a queue group whose filter does not begin with a wildcard.
        let queue_members = {
            let table = router.table.read();
            let remote_interests = table.remote_nodes.iter().flat_map(|(node, remote_node)| {
                remote_node
                    .interests
                    .values()
                    .map(|interest| (*node, interest))
            });
            let interests = table
                .local_interests
                .values()
                .map(|interest| (router.node_id, interest))
                .chain(remote_interests);
            Vec::from_iter(
                interests
                    .filter(|(_, interest)| {
                        interest.queue.is_some() && !interest.filter.starts_with(['*', '>'])
                    })
                    .map(|(node, interest)| (node, interest.clone())),
            )
        };

        let describe = |(pattern, mode): (&Arc<str>, &Mode)| {
            let (
                ServiceStats {
                    live,
                    waiting,
                    calls,
                    errors,
                },
                [calls_per_second, errors_per_second],
            ) = totals.get(pattern).copied().unwrap_or_default();
            let workers_of_service = queue_members
                .iter()
                .filter(|(_, interest)| subjects::overlap(pattern, &interest.filter));
            let workers = workers_of_service
                .map(|(node, interest)| (node, interest.client))
                .collect::<HashSet<_>>()
                .len();
            Service {
                pattern: pattern.clone(),
                mode: mode.clone(),
                workers,
                live,
                waiting,
                calls,
                errors,
                calls_per_second,
                errors_per_second,
            }
        };
        Ok(services.iter().map(describe).collect())
    }

    /// Collects from all nodes up to `count` active actors of a service, those with the most
    /// waiting calls first.
    pub async fn live_actors(&self, pattern: &str, count: usize) -> Result<Vec<LiveActor>> {
        self.require_cluster_permission(Action::Describe)?;
        self.gateway()
            .image()
            .services()
            .get(pattern)
            .ok_or_else(|| not_found("service", pattern))?;

        let count = count.min(LISTED_MAX);
        let mut busiest = Vec::new();
        for response in self
            .router
            .call_all_nodes(NodeRequest::LiveActors(pattern.to_owned(), count))
            .await
        {
            busiest.extend(if let NodeResponse::LiveActors(node_actors) = response {
                node_actors
            } else {
                Vec::new()
            });
        }

        keep_busiest(&mut busiest, count);
        Ok(busiest
            .into_iter()
            .map(|(key, worker, waiting)| LiveActor {
                key,
                worker: format!("{}-{:x}", worker.node, worker.id),
                waiting,
            })
            .collect())
    }

    /// Returns the future that handles a client's request to the broker itself, and replies to it.
    /// The only one is `$WALSER.DECLARE`, which declares a service from a subject pattern and a
    /// mode in JSON.
    pub(crate) fn handle_broker_request(&self, request: OwnedMessage) -> crate::session::Pause {
        let agent = self.clone();
        Box::pin(async move {
            let requested = serde_json::from_slice::<(String, Mode)>(&request.payload);
            let outcome = match (request.subject.strip_prefix(BROKER_API_PREFIX), requested) {
                // An identical declaration changes nothing, so it needs no permission.
                (Some("DECLARE"), Ok((pattern, mode)))
                    if agent.gateway().image().services().get(&pattern) == Some(&mode) =>
                {
                    Ok(())
                }
                (Some("DECLARE"), Ok((pattern, mode))) => {
                    agent.declare_service(&pattern, mode).await
                }
                (Some("DECLARE"), Err(error)) => Err(Kind::Invalid.error(error)),
                _ => Err(Kind::Invalid.error("The broker does not know this request.")),
            };

            let headers = outcome
                .err()
                .map_or_else(Vec::new, |error| match error.kind {
                    Kind::Denied => headers::error_block(403, &error.message),
                    Kind::Unavailable => headers::error_block(503, &error.message),
                    _ => headers::error_block(400, &error.message),
                });
            agent.router.send_broker_reply(
                Message {
                    subject: &request.reply,
                    headers: &headers,
                    ..Message::default()
                },
                &mut DeliveryBatch::default(),
            );
        })
    }
}

impl SubjectRouter {
    /// Stores a service's declaration in the cluster metadata, or deletes it with `None`, and waits
    /// for the other nodes.
    async fn store_declaration(
        self: &Arc<SubjectRouter>,
        pattern: &str,
        mode: Option<Mode>,
        submit_mode: &SubmitMode,
    ) -> Result<()> {
        Box::pin(self.node().declare_service(pattern, mode, submit_mode))
            .await?
            .map_err(|error| Kind::Invalid.error(error))?;
        self.wait_for_metadata_propagation().await;
        Ok(())
    }

    /// Waits until all live nodes have the metadata that this one has.
    pub(crate) async fn wait_for_metadata_propagation(self: &Arc<SubjectRouter>) {
        self.call_all_nodes(NodeRequest::AwaitMetadataVersion(
            self.node().image().version(),
        ))
        .await;
    }
}
