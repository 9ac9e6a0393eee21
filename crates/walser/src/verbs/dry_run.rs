//! Checks for the dry runs of changes that Kafka's protocol cannot validate.

use client::Cluster;
use wire::messages::describe_cluster::DescribeClusterRequest;

use crate::failure::{Failure, FailureKind};

/// The bit of the permission `alter` among Kafka's authorized operations.
const ALTER: i32 = 1 << 7;

/// Fails unless the user may alter the cluster, which a change of ACLs or users needs.
pub(super) async fn require_alter_on_cluster(cluster: &Cluster) -> Result<(), Failure> {
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        ..DescribeClusterRequest::default()
    };
    let response = cluster.connect_to_any().await?.send(&request).await?;
    if response.cluster_authorized_operations & ALTER == 0 {
        let message = "the change would be refused: it needs the permission 'alter' on the cluster";
        return Err(Failure::new(FailureKind::Denied, message));
    }
    Ok(())
}
