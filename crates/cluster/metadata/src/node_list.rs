//! An ordered list of nodes, such as the replicas or the in-sync replicas of a partition.
//!
//! The image and every partition record hold two such lists per partition, and most are short. Up
//! to [`INLINE_CAPACITY`] nodes are stored inline, which takes no more space than a `Vec` and
//! avoids an allocation. It serializes like a `Vec<NodeId>`.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use crate::ids::NodeId;

/// The number of node ids that fit into the space of a heap pointer and a length.
const INLINE_CAPACITY: usize = 4;

/// An ordered list of nodes that stores short lists inline.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NodeList(SmallVec<NodeId, INLINE_CAPACITY>);

const _: () = assert!(size_of::<NodeList>() == size_of::<Vec<NodeId>>());

impl Deref for NodeList {
    type Target = [NodeId];

    fn deref(&self) -> &[NodeId] {
        &self.0
    }
}

impl fmt::Debug for NodeList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromIterator<NodeId> for NodeList {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> NodeList {
        NodeList(nodes.into_iter().collect())
    }
}

impl From<&[NodeId]> for NodeList {
    fn from(nodes: &[NodeId]) -> NodeList {
        NodeList(SmallVec::from(nodes))
    }
}

impl<const N: usize> From<[NodeId; N]> for NodeList {
    fn from(nodes: [NodeId; N]) -> NodeList {
        nodes.as_slice().into()
    }
}

impl Serialize for NodeList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for NodeList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<NodeList, D::Error> {
        // `Vec` allocates only for elements that are really there; smallvec trusts the declared
        // length.
        Vec::<NodeId>::deserialize(deserializer).map(|nodes| nodes.as_slice().into())
    }
}

#[cfg(test)]
mod tests;
