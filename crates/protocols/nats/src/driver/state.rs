//! What one actor has stored, for an operator.

use actors::ActorId;
use broker::access::Action;
use broker::internal::ACTORS_TOPIC;
use futures_util::future::try_join_all;
use gateway::limits::NODE_TIMEOUT;
use gateway::link::{self};
use gateway::{InternalClient, Result, not_found, unavailable};
use serde::{Deserialize, Serialize};
use subjects::Peer;
use subjects::service::{Mode, Per};

use crate::agent::NatsAgent;
use crate::driver::shards::HostedActors;

/// The state and the reminders of a durable actor.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorState {
    /// What its worker has stored.
    pub state: Option<Vec<u8>>,
    /// The name and the time of each reminder.
    pub reminders: Vec<(String, i64)>,
}

/// Asks a node what its shards have of an actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ActorStateRequest(ActorId);

link::request!(ActorStateRequest, "actors.state", Read, Data => Result<ActorState>);

/// Registers the handler that looks up an actor's stored state and reminders in this node's shards,
/// for other nodes.
pub(crate) fn serve_state_requests(internal_client: &std::sync::Arc<InternalClient>) {
    internal_client.router.serve(
        internal_client,
        |internal_client, ActorStateRequest(id)| async move {
            let mut actor = ActorState::default();
            internal_client
                .drivers
                .for_each_machine(|HostedActors { shard, .. }| {
                    // At most one of the shards has this actor.
                    actor.state = actor
                        .state
                        .take()
                        .or(shard.state_of(&id).map(<[u8]>::to_vec));
                    actor.reminders.extend(
                        shard
                            .reminders_of(&id)
                            .map(|(name, due_ms)| (name.to_owned(), due_ms)),
                    );
                });
            Ok(actor)
        },
    );
}

impl NatsAgent {
    /// Returns the stored state and reminders of the actor that a subject reaches. It asks the
    /// leaders of all shards. A state is private, so this needs the permission to alter the
    /// cluster.
    #[env::boxed]
    pub async fn actor_state(&self, subject: &str) -> Result<ActorState> {
        self.require_cluster_permission(Action::Alter)?;
        let image = self.gateway().image();
        let router = &self.gateway().internal_client().router;
        let id = match image.services().find_covering(subject) {
            // Only a per-session actor's id depends on the caller, so any connection will do.
            Some((pattern, Mode::Keyed(options))) if options.per != Per::Session => {
                ActorId::for_call(pattern, options.per, subject, Peer { node: 0, id: 0 })
            }
            _ => None,
        };

        let request =
            ActorStateRequest(id.ok_or_else(|| not_found("keyed or serial service for", subject))?);
        let shards = image
            .topic(ACTORS_TOPIC)
            .into_iter()
            .flat_map(|topic| &topic.partitions);
        let leaders: Option<std::collections::BTreeSet<_>> =
            shards.map(|partition| partition.leader).collect();
        let leaders =
            leaders.ok_or_else(|| unavailable("A partition of __actors has no leader."))?;
        let calls = try_join_all(Vec::from_iter(
            leaders
                .into_iter()
                .map(|leader| router.call_node(leader, &request, NODE_TIMEOUT)),
        ));
        let responses = calls.await?;
        Ok(responses
            .into_iter()
            .find(|state| *state != ActorState::default())
            .unwrap_or_default())
    }
}
