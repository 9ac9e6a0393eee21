//! Which actors belong to a connection, also after it has closed.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque, hash_set};

use subjects::Peer;

use crate::actor::Activation;
use crate::turn::ActorId;

/// The actors of each connection. No set is empty.
#[derive(Debug, Default)]
pub(crate) struct ActorsByConnection(HashMap<Peer, HashSet<ActorId>>);

impl ActorsByConnection {
    /// Moves an actor from the connection in `listed` to `current`, and updates `listed`.
    pub(crate) fn relist(
        &mut self,
        id: &ActorId,
        listed: &mut Option<Peer>,
        current: Option<Peer>,
    ) {
        let previous = std::mem::replace(listed, current);
        if previous == current {
            return;
        }

        if let Some(peer) = previous
            && let Some(ids) = self.0.get_mut(&peer)
        {
            ids.remove(id);
            if ids.is_empty() {
                self.0.remove(&peer);
            }
        }
        if let Some(peer) = current {
            self.0.entry(peer).or_default().insert(id.clone());
        }
    }

    /// Removes the connections that `is_gone` selects, and returns them with their actors.
    pub(crate) fn remove_where(
        &mut self,
        is_gone: impl Fn(Peer) -> bool,
    ) -> Vec<(Peer, HashSet<ActorId>)> {
        self.0.extract_if(|peer, _| is_gone(*peer)).collect()
    }
}

/// What is left to do for the workers that have left.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// The actors of each such worker, under the worker and the shard's last ticket number at its
    /// departure. A worker can return with its node, and its later activations are valid.
    pub actors: BTreeMap<(Peer, i64), hash_set::IntoIter<ActorId>>,
    /// The actor and the name of each reminder that has waited for a free slot at such a worker.
    pub reminders: VecDeque<(ActorId, String)>,
}

impl Departures {
    pub(crate) fn is_empty(&self) -> bool {
        self.actors.is_empty() && self.reminders.is_empty()
    }

    /// Whether an activation's worker has left since it began.
    pub(crate) fn has_ended(&self, Activation { worker, epoch, .. }: Activation) -> bool {
        let later = (worker, epoch.sequence)..=(worker, i64::MAX);
        self.actors.range(later).next().is_some()
    }

    /// Takes the next actor. Its departure stays until the following call, so that
    /// [`Departures::has_ended`] still holds for the last one.
    pub(crate) fn pop_actor(&mut self) -> Option<ActorId> {
        loop {
            let mut departure = self.actors.first_entry()?;
            match departure.get_mut().next() {
                Some(id) => return Some(id),
                None => drop(departure.remove()),
            }
        }
    }
}
