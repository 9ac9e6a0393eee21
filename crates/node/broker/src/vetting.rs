//! Before a replica goes without a successor, one that stays has to read all its records and find no damage.
//!
//! A move that adds a replica needs none of this: the new replica's copy is checked on its way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::{NodeId, TopicId};
use replicas::Replicas;
use tokio::sync::Semaphore;

/// The replicas that are read at a time.
const AT_ONCE: usize = 4;

/// The pause after a check that failed. The node repairs its replica meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// A topic, a partition and a node.
type Replica = (TopicId, i32, NodeId);

/// The checks of the controller's node. A new controller begins them again.
pub(crate) struct Vetting {
    replicas: Arc<Replicas>,
    turns: Arc<Semaphore>,
    tasks: JoinSet<(Replica, bool)>,
    running: BTreeSet<Replica>,
    /// The replicas that have passed, and whether the current look has asked for them.
    intact: BTreeMap<Replica, bool>,
}

impl Vetting {
    pub fn new(replicas: Arc<Replicas>) -> Vetting {
        let tasks = JoinSet::supervised(&replicas.node.env.supervisor);
        Vetting {
            replicas,
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            tasks,
            running: Default::default(),
            intact: Default::default(),
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.running.is_empty()
    }

    /// Takes in the checks that have ended. Returns whether there were any.
    pub fn has_news(&mut self) -> bool {
        let before = self.running.len();
        while let Some(Ok((replica, is_intact))) = self.tasks.try_join_next() {
            self.running.remove(&replica);
            self.intact.extend(is_intact.then_some((replica, false)));
        }
        self.running.len() < before
    }

    /// Whether one of the replicas on `staying` has passed. If not, one that is in sync is checked.
    pub fn has_intact(&mut self, topic: TopicId, partition: i32, staying: &[NodeId]) -> bool {
        for node in staying {
            if let Some(is_needed) = self.intact.get_mut(&(topic, partition, *node)) {
                *is_needed = true;
                return true;
            }
        }

        let image = self.replicas.node.image();
        let isr = image.topic_by_id(topic).and_then(|it| it.partition(partition)).map(|it| &it.isr);
        let is_fit = |node: &&NodeId| {
            isr.is_some_and(|isr| isr.contains(node)) && !image.is_damaged(**node, topic, partition)
        };

        if let Some(&node) = staying.iter().find(is_fit)
            && self.running.insert((topic, partition, node))
        {
            let replicas = self.replicas.clone();
            let turns = self.turns.clone();
            self.tasks.spawn(async move {
                let turn = turns.acquire().await;
                let is_intact = replicas.is_intact(node, topic, partition).await;
                drop(turn);
                if !is_intact {
                    env::clock::sleep(RETRY_AFTER).await;
                }
                ((topic, partition, node), is_intact)
            });
        }
        false
    }

    /// Ends a look. A result that it has not asked for would be old when it is needed.
    pub fn forget_unused(&mut self) {
        self.intact.retain(|_, is_needed| std::mem::take(is_needed));
    }
}
