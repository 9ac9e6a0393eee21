//! The controller's decisions about one partition, as the metadata makes them.

use metadata::{NodeId, NodeList, PartitionImage};
use records::{LeaderEpoch, Offset};

use crate::machine::leader::IsrFollowers;

/// A version of the metadata.
#[derive(Clone, Debug)]
pub struct Version {
    pub image: PartitionImage,
    /// For each node, its broker epoch and whether it is alive.
    pub nodes: Vec<(i64, bool)>,
}

/// A leader's request for another ISR.
#[derive(Clone, Debug)]
pub struct AlterIsrRequest {
    pub node: usize,
    pub node_epoch: i64,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    pub members: IsrFollowers,
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlterIsrError {
    /// The partition has changed.
    Stale,
    /// A replica may not join.
    Ineligible,
}

#[derive(Debug)]
pub struct Controller {
    pub versions: Vec<Version>,
    pub elections: u64,
    /// Its `min.insync.replicas`, which may differ from that of the nodes.
    pub min_in_sync: usize,
    /// Whether a replica that has crashed leads only after a comparison of the logs.
    pub compares_logs: bool,
}

pub fn node_id(node: usize) -> NodeId {
    NodeId(i32::try_from(node).unwrap())
}

pub fn node_index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap()
}

impl Controller {
    /// A controller for one partition with `node_count` replicas, all alive and in sync. Node 0
    /// leads.
    pub fn new(node_count: usize) -> Controller {
        let replicas: NodeList = (0..node_count).map(node_id).collect();
        let image = PartitionImage {
            election_state: Default::default(),
            remote: None,
            mirror: None,
            leader: Some(node_id(0)),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: replicas.clone(),
            isr: replicas,
        };
        let nodes = vec![(0, true); node_count];
        Controller {
            versions: vec![Version { image, nodes }],
            elections: 0,
            min_in_sync: 1,
            compares_logs: false,
        }
    }

    pub fn latest(&self) -> &Version {
        self.versions.last().unwrap()
    }

    fn change(&mut self, change: impl FnOnce(&mut Version)) {
        self.change_without(None, change);
    }

    /// Publishes a new version of the metadata with `change` applied. Replicas that leave the ISR
    /// stay eligible to lead (KIP-966) while the partition cannot commit, except for `lost`, which
    /// has lost its log.
    fn change_without(&mut self, lost: Option<NodeId>, change: impl FnOnce(&mut Version)) {
        let mut next = self.latest().clone();
        change(&mut next);
        let previous = &self.latest().image;
        let image = &mut next.image;
        let candidates = previous
            .isr
            .iter()
            .chain(image.election_state.eligible.iter())
            .copied();
        let mut eligible: Vec<NodeId> = candidates
            .filter(|node| !image.isr.contains(node) && Some(*node) != lost)
            .collect();
        eligible.sort();
        eligible.dedup();

        let can_commit = image.leader.is_some() && image.isr.len() >= self.min_in_sync;
        image.election_state.eligible = if can_commit {
            NodeList::default()
        } else {
            eligible.as_slice().into()
        };
        image.election_state.needs_log_comparison &=
            image.leader.is_none() || !image.election_state.eligible.is_empty();
        if next.image != self.latest().image {
            next.image.partition_epoch += 1;
        }
        if next.image.leader_epoch > self.latest().image.leader_epoch {
            self.elections += 1;
        }
        self.versions.push(next);
    }

    /// Marks the node as dead. It loses its leadership, and leaves the ISR unless it is the last
    /// member.
    pub fn fence(&mut self, node: usize) {
        self.change(|next| {
            next.nodes[node].1 = false;
            let image = &mut next.image;
            if image.isr.len() > 1 {
                image.isr = image
                    .isr
                    .iter()
                    .copied()
                    .filter(|member| *member != node_id(node))
                    .collect();
            }
            if image.leader == Some(node_id(node)) {
                elect_leader(next);
            }
        });
    }

    /// Marks the node as alive, and elects a leader if there is none and the node has all committed
    /// records.
    pub fn unfence(&mut self, node: usize) {
        self.change(|next| {
            next.nodes[node].1 = true;
            if next.image.leader.is_none()
                && !next.image.election_state.needs_log_comparison
                && next
                    .image
                    .isr_and_elr()
                    .any(|replica| replica == node_id(node))
            {
                elect_leader(next);
            }
        });
    }

    /// Registers a new process of the node, with a new broker epoch. A node that lost its log
    /// leaves the ISR and is not eligible to lead.
    pub fn register(&mut self, node: usize, is_log_lost: bool) {
        self.fence(node);
        let image = &self.latest().image;
        let is_complete = image.isr_and_elr().any(|replica| replica == node_id(node));
        let may_be_short = is_complete && self.compares_logs && !is_log_lost;
        self.change_without(is_log_lost.then_some(node_id(node)), |next| {
            next.nodes[node].0 += 1;
            next.image.election_state.needs_log_comparison |= may_be_short;
            if is_log_lost {
                remove_lost_replica(next, node_id(node));
            }
        });
        self.unfence(node);
    }

    /// Elects the winner of a comparison of the logs.
    pub fn force_leader(&mut self, node: usize) {
        let image = &self.latest().image;
        let complete: NodeList = image.isr_and_elr().collect();
        self.change(|next| {
            next.image.leader = Some(node_id(node));
            next.image.leader_epoch.0 += 1;
            next.image.isr = [node_id(node)].into();
            next.image.election_state.eligible = complete;
        });
    }

    /// Deposes the leader of `epoch`, because a follower has committed records that it lacks.
    pub fn depose_leader(&mut self, epoch: LeaderEpoch) {
        if let Some(leader) = self
            .latest()
            .image
            .leader
            .filter(|_| self.latest().image.leader_epoch == epoch)
        {
            self.change_without(Some(leader), |next| remove_lost_replica(next, leader));
        }
    }

    /// Lets compaction remove tombstones below `offset`, if all replicas are in sync.
    pub fn settle(&mut self, offset: Offset) {
        if self.latest().image.is_fully_in_sync() {
            self.change(|next| {
                next.image.election_state =
                    next.image.election_state.with_replicated_offset(offset);
            });
        }
    }

    pub fn set_min_in_sync(&mut self, count: usize) {
        self.min_in_sync = count;
        self.change(|_| {});
    }

    /// Makes another live member of the in-sync set the leader.
    pub fn move_leadership(&mut self, new_leader: usize) {
        let latest = self.latest();
        let is_electable =
            latest.image.isr.contains(&node_id(new_leader)) && latest.nodes[new_leader].1;
        let awaits_comparison =
            latest.image.leader.is_none() && latest.image.election_state.needs_log_comparison;
        if is_electable && !awaits_comparison && latest.image.leader != Some(node_id(new_leader)) {
            self.change(|next| {
                next.image.leader = Some(node_id(new_leader));
                next.image.leader_epoch.0 += 1;
            });
        }
    }

    /// Handles a leader's request for another ISR (AlterPartition). All its epochs have to be
    /// current, and all members alive.
    pub fn alter_isr(&mut self, request: &AlterIsrRequest) -> Result<(), AlterIsrError> {
        let latest = self.latest();
        let image = &latest.image;
        if latest.nodes[request.node].0 != request.node_epoch
            || image.leader != Some(node_id(request.node))
            || image.leader_epoch != request.leader_epoch
            || image.partition_epoch != request.partition_epoch
        {
            return Err(AlterIsrError::Stale);
        }

        let is_eligible =
            |(node, epoch): &(NodeId, i64)| latest.nodes[node_index(*node)] == (*epoch, true);
        if let Some((node, epoch)) = request.members.iter().find(|member| !is_eligible(member)) {
            // The member is only fenced, so a delayed copy of the request could succeed later.
            if latest.nodes[node_index(*node)].0 == *epoch {
                self.change(|next| next.image.partition_epoch += 1);
            }
            return Err(AlterIsrError::Ineligible);
        }

        let leader = node_id(request.node);
        let members = request.members.iter().map(|(node, _)| *node);
        let isr: NodeList = std::iter::once(leader).chain(members).collect();
        self.change(|next| next.image.isr = isr);
        Ok(())
    }
}

/// Removes a replica that lost its log from the ISR and from the eligible replicas, and elects
/// another leader if it led.
fn remove_lost_replica(next: &mut Version, node: NodeId) {
    let image = &mut next.image;
    image.isr = image
        .isr
        .iter()
        .copied()
        .filter(|member| *member != node)
        .collect();
    image.election_state.eligible = image
        .election_state
        .eligible
        .iter()
        .copied()
        .filter(|replica| *replica != node)
        .collect();
    if image.leader == Some(node) {
        elect_leader(next);
    }
}

/// Begins a leader epoch with the first live replica in the ISR, or else the first live eligible
/// one (KIP-966), or without a leader.
fn elect_leader(next: &mut Version) {
    let Version { image, nodes } = next;
    let first_alive = |candidates: &NodeList| {
        image
            .replicas
            .iter()
            .copied()
            .find(|replica| candidates.contains(replica) && nodes[node_index(*replica)].1)
    };
    let leader = first_alive(&image.isr)
        .or_else(|| first_alive(&image.election_state.eligible))
        .filter(|_| !image.election_state.needs_log_comparison);
    if let Some(leader) = leader.filter(|leader| !image.isr.contains(leader)) {
        image.isr = [leader].into();
    }
    image.leader = leader;
    image.leader_epoch.0 += 1;
}
