//! All operations that apply to each kind of resource (KIP-430). [`crate::table`] narrows them to those that the
//! client may use.

use broker::access::ResourceKind;

/// The value if the request did not ask for authorized operations.
const NOT_REQUESTED: i32 = i32::MIN;

/// All operations on a topic.
pub(super) fn topic(requested: bool) -> i32 {
    bits(ResourceKind::Topic, requested)
}

/// All operations on a group.
pub(super) fn group(requested: bool) -> i32 {
    bits(ResourceKind::Group, requested)
}

/// All operations on the cluster.
pub(super) fn cluster(requested: bool) -> i32 {
    bits(ResourceKind::Cluster, requested)
}

fn bits(kind: ResourceKind, requested: bool) -> i32 {
    if requested {
        kind.actions().iter().map(|action| 1 << action.number()).sum()
    } else {
        NOT_REQUESTED
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_bits_are_those_of_kafka_4_3() {
        assert_eq!(super::topic(true), 3576);
        assert_eq!(super::group(true), 3400);
        assert_eq!(super::cluster(true), 8096);
        assert_eq!(super::topic(false), i32::MIN);
    }
}
