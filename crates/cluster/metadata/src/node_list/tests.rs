//! `NodeList` against a `Vec` with the same content.

use super::*;

#[test]
fn serializes_like_a_vec() {
    for count in 0..10 {
        let nodes: Vec<NodeId> = (0..count).map(NodeId).collect();
        let list: NodeList = nodes.iter().copied().collect();
        assert_eq!(*list, *nodes);
        let bytes = postcard::to_vec(&nodes).unwrap();
        assert_eq!(postcard::to_vec(&list).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<NodeList>(&bytes).unwrap(), list);
    }
}
