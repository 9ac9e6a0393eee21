//! The controller's decisions about one partition, as the metadata makes them.

use metadata::{NodeId, NodeList, PartitionImage};
use records::{LeaderEpoch, Offset};

use crate::machine::leader::Members;

/// A version of the metadata.
#[derive(Clone, Debug)]
pub struct Version {
    pub image: PartitionImage,
    /// For each node, its broker epoch and whether it is alive.
    pub nodes: Vec<(i64, bool)>,
}

/// A leader's request for another in-sync set.
#[derive(Clone, Debug)]
pub struct Request {
    pub node: usize,
    pub node_epoch: i64,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    pub members: Members,
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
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
}

pub fn id(node: usize) -> NodeId {
    NodeId(i32::try_from(node).unwrap())
}

pub fn index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap()
}

impl Controller {
    pub fn new(nodes: usize) -> Controller {
        let replicas: NodeList = (0..nodes).map(id).collect();
        let image = PartitionImage {
            safety: Default::default(),
            remote: None,
            mirror: None,
            leader: Some(id(0)),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: replicas.clone(),
            isr: replicas,
        };
        let nodes = vec![(0, true); nodes];
        Controller { versions: vec![Version { image, nodes }], elections: 0, min_in_sync: 1 }
    }

    pub fn now(&self) -> &Version {
        self.versions.last().unwrap()
    }

    fn change(&mut self, change: impl FnOnce(&mut Version)) {
        self.change_without(None, change);
    }

    /// A change after which the replica `lost` is not eligible.
    fn change_without(&mut self, lost: Option<NodeId>, change: impl FnOnce(&mut Version)) {
        let mut next = self.now().clone();
        change(&mut next);
        let before = &self.now().image;
        let image = &mut next.image;
        let left = before.isr.iter().chain(image.safety.eligible.iter()).copied();
        let mut eligible: Vec<NodeId> =
            left.filter(|node| !image.isr.contains(node) && Some(*node) != lost).collect();
        eligible.dedup();

        let commits = image.leader.is_some() && image.isr.len() >= self.min_in_sync;
        image.safety.eligible =
            if commits { NodeList::default() } else { eligible.as_slice().into() };
        if next.image != self.now().image {
            next.image.partition_epoch += 1;
        }
        if next.image.leader_epoch > self.now().image.leader_epoch {
            self.elections += 1;
        }
        self.versions.push(next);
    }

    /// Takes away the node's leadership, and its place in the in-sync set unless it is the last member.
    pub fn fence(&mut self, node: usize) {
        self.change(|next| {
            next.nodes[node].1 = false;
            let image = &mut next.image;
            if image.isr.len() > 1 {
                image.isr = image.isr.iter().copied().filter(|it| *it != id(node)).collect();
            }
            if image.leader == Some(id(node)) {
                elect(next);
            }
        });
    }

    pub fn unfence(&mut self, node: usize) {
        self.change(|next| {
            next.nodes[node].1 = true;
            if next.image.leader.is_none() && next.image.complete().any(|it| it == id(node)) {
                elect(next);
            }
        });
    }

    /// Another process of the node takes over. A node whose disk was lost is in sync nowhere.
    pub fn register(&mut self, node: usize, is_log_lost: bool) {
        self.fence(node);
        self.change_without(is_log_lost.then_some(id(node)), |next| {
            next.nodes[node].0 += 1;
            if is_log_lost {
                drop_lost(next, id(node));
            }
        });
        self.unfence(node);
    }

    /// A follower has committed records that the leader of `epoch` lacks.
    pub fn dispute(&mut self, epoch: LeaderEpoch) {
        if let Some(leader) =
            self.now().image.leader.filter(|_| self.now().image.leader_epoch == epoch)
        {
            self.change_without(Some(leader), |next| drop_lost(next, leader));
        }
    }

    /// The leader says that the records below `offset` are committed.
    pub fn settle(&mut self, offset: Offset) {
        if self.now().image.is_whole() {
            self.change(|next| next.image.safety = next.image.safety.settled_at(offset));
        }
    }

    pub fn set_min_in_sync(&mut self, count: usize) {
        self.min_in_sync = count;
        self.change(|_| {});
    }

    /// Makes another live member of the in-sync set the leader.
    pub fn move_leadership(&mut self, to: usize) {
        let now = self.now();
        let may = now.image.isr.contains(&id(to)) && now.nodes[to].1;
        if may && now.image.leader != Some(id(to)) {
            self.change(|next| {
                next.image.leader = Some(id(to));
                next.image.leader_epoch.0 += 1;
            });
        }
    }

    pub fn alter(&mut self, request: &Request) -> Result<(), Refused> {
        let now = self.now();
        let image = &now.image;
        if now.nodes[request.node].0 != request.node_epoch
            || image.leader != Some(id(request.node))
            || image.leader_epoch != request.leader_epoch
            || image.partition_epoch != request.partition_epoch
        {
            return Err(Refused::Stale);
        }

        let is_eligible = |(node, epoch): &(NodeId, i64)| now.nodes[index(*node)] == (*epoch, true);
        if let Some((node, epoch)) = request.members.iter().find(|member| !is_eligible(member)) {
            // The member is only fenced, so a delayed copy of the request could succeed later.
            if now.nodes[index(*node)].0 == *epoch {
                self.change(|next| next.image.partition_epoch += 1);
            }
            return Err(Refused::Ineligible);
        }

        let leader = id(request.node);
        let members = request.members.iter().map(|(node, _)| *node);
        let isr: NodeList = std::iter::once(leader).chain(members).collect();
        self.change(|next| next.image.isr = isr);
        Ok(())
    }
}

fn drop_lost(next: &mut Version, node: NodeId) {
    let image = &mut next.image;
    image.isr = image.isr.iter().copied().filter(|it| *it != node).collect();
    image.safety.eligible =
        image.safety.eligible.iter().copied().filter(|it| *it != node).collect();
    if image.leader == Some(node) {
        elect(next);
    }
}

fn elect(next: &mut Version) {
    let Version { image, nodes } = next;
    let first = |of: &NodeList| {
        image.replicas.iter().copied().find(|it| of.contains(it) && nodes[index(*it)].1)
    };
    let leader = first(&image.isr).or_else(|| first(&image.safety.eligible));
    if let Some(leader) = leader.filter(|leader| !image.isr.contains(leader)) {
        image.isr = [leader].into();
    }
    image.leader = leader;
    image.leader_epoch.0 += 1;
}
