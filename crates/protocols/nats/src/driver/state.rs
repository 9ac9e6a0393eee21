//! What one actor has stored, for an operator.

use actors::Id;
use broker::access::Action;
use broker::internal::ACTORS_TOPIC;
use futures_util::future::try_join_all;
use gateway::limits::NODE_WAIT;
use gateway::link::{self};
use gateway::{Remote, Result, no_such, unavailable};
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
struct AskState(Id);

link::request!(AskState, "actors.state", Read, Data => Result<ActorState>);

pub(crate) fn serve(remote: &std::sync::Arc<Remote>) {
    remote.router.serve(remote, |remote, AskState(id)| async move {
        let mut found = ActorState::default();
        remote.drivers.look(|HostedActors { shard, .. }| {
            found.state = found.state.take().or(shard.state_of(&id).map(<[u8]>::to_vec));
            found
                .reminders
                .extend(shard.reminders_of(&id).map(|(name, due_ms)| (name.to_owned(), due_ms)));
        });
        Ok(found)
    });
}

impl NatsAgent {
    /// What the actor that a subject reaches has stored. A state is private, so that needs the right to alter the cluster.
    #[env::boxed]
    pub async fn actor_state(&self, subject: &str) -> Result<ActorState> {
        self.require_for_cluster(Action::Alter)?;
        let image = self.gateway().image();
        let router = &self.gateway().remote().router;
        let id = match image.services().of(subject) {
            Some((pattern, Mode::Keyed(it))) if it.per != Per::Session => {
                Id::of(pattern, it.per, subject, Peer { node: 0, id: 0 })
            }
            _ => None,
        };

        let ask = AskState(id.ok_or_else(|| no_such("keyed or serial service for", subject))?);
        let shards = image.topic(ACTORS_TOPIC).into_iter().flat_map(|it| &it.partitions);
        let leaders: Option<std::collections::BTreeSet<_>> = shards.map(|it| it.leader).collect();
        let leaders =
            leaders.ok_or_else(|| unavailable("A partition of __actors has no leader."))?;
        let asking = try_join_all(Vec::from_iter(
            leaders.into_iter().map(|it| router.at_node(it, &ask, NODE_WAIT)),
        ));
        let all = asking.await?;
        Ok(all.into_iter().find(|it| *it != ActorState::default()).unwrap_or_default())
    }
}
