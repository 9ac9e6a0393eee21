//! All operations that apply to each kind of resource (KIP-430). [`crate::table`] narrows them to
//! those that the client may use.

use broker::access::ResourceKind;

/// The value if the request did not ask for authorized operations.
const NOT_REQUESTED: i32 = i32::MIN;

/// Whether a response includes the authorized operations.
#[derive(Clone, Copy)]
pub(super) enum AuthorizedOperations {
    Included,
    Omitted,
}

impl AuthorizedOperations {
    /// Converts an `include_*_authorized_operations` field of a request.
    pub(super) fn from_flag(is_requested: bool) -> AuthorizedOperations {
        if is_requested {
            AuthorizedOperations::Included
        } else {
            AuthorizedOperations::Omitted
        }
    }
}

/// All operations on a topic.
pub(super) fn topic(operations: AuthorizedOperations) -> i32 {
    operation_bits(ResourceKind::Topic, operations)
}

/// All operations on a group.
pub(super) fn group(operations: AuthorizedOperations) -> i32 {
    operation_bits(ResourceKind::Group, operations)
}

/// All operations on the cluster.
pub(super) fn cluster(operations: AuthorizedOperations) -> i32 {
    operation_bits(ResourceKind::Cluster, operations)
}

/// The `authorized_operations` bit field (KIP-430) with every operation that applies to this kind
/// of resource.
fn operation_bits(kind: ResourceKind, operations: AuthorizedOperations) -> i32 {
    match operations {
        AuthorizedOperations::Included => kind
            .actions()
            .iter()
            .map(|action| 1 << action.number())
            .sum(),
        AuthorizedOperations::Omitted => NOT_REQUESTED,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_bits_are_those_of_kafka_4_3() {
        assert_eq!(super::topic(super::AuthorizedOperations::Included), 3576);
        assert_eq!(super::group(super::AuthorizedOperations::Included), 3400);
        assert_eq!(super::cluster(super::AuthorizedOperations::Included), 8096);
        assert_eq!(super::topic(super::AuthorizedOperations::Omitted), i32::MIN);
    }
}
