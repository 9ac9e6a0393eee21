//! The partitions that have a replica which is not in sync, for `cluster status` and
//! `cluster check`.

use std::sync::Arc;
use std::time::Duration;

use client::Topic;
use insight::request::InsightRequest;
use serde_json::json;

use crate::output::{self, Rows};
use crate::verbs::recover::NodeClient;

/// Partitions that are listed one by one. Of more, only the number is shown.
const LISTED_PARTITIONS_MAX: usize = 20;
/// The status has to appear even if an unhealthy node cannot count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const ALL_IN_SYNC: &str = "every partition has all its replicas in sync";

/// Builds a table of the partitions whose ISR is smaller than their replica set.
pub(super) fn partition_rows(topics: &[Arc<Topic>]) -> Rows {
    let mut rows = Rows::new(&["topic", "partition", "leader", "replicas", "in sync"]);
    for topic in topics {
        for partition in topic
            .partitions
            .iter()
            .filter(|partition| partition.isr.len() < partition.replicas.len())
        {
            rows.push([
                json!(&*topic.name),
                json!(partition.id),
                json!(partition.leader),
                json!(partition.replicas),
                json!(partition.isr),
            ]);
        }
    }
    rows
}

/// Formats the table of under-replicated partitions for `cluster status`, or only their number if
/// there are many. An empty table means "all in sync" only if no live node is among
/// `unresponsive_nodes`, and if `node` counts no replicas that have yet to be added.
pub(super) async fn format_summary(
    under_replicated: &Rows,
    unresponsive_nodes: &[i32],
    node: Option<&NodeClient>,
) -> String {
    match under_replicated.len() {
        0 if unresponsive_nodes.is_empty() => match fetch_missing_replica_count(node).await {
            None | Some(0) => format!("{ALL_IN_SYNC}\n"),
            Some(count) => {
                format!(
                    "partitions that wait for another replica: {}\n",
                    output::format_count(count)
                )
            }
        },
        0 => unresponsive_nodes
            .iter()
            .map(|id| format!("node {id} does not answer, so its replicas may be out of sync\n"))
            .collect::<Vec<_>>()
            .concat(),
        count if count <= LISTED_PARTITIONS_MAX => {
            format!(
                "partitions with replicas that are not in sync:\n{}",
                under_replicated.to_table()
            )
        }
        count => format!(
            "{} partitions have replicas that are not in sync; -o json lists them\n",
            output::format_count(count as u64)
        ),
    }
}

/// Asks `node` how many partitions lack a replica. Unlike [`partition_rows`], it also counts
/// replicas that the controller has yet to add. Returns `None` if the node is not Walser, rejects
/// the caller or is too slow.
async fn fetch_missing_replica_count(node: Option<&NodeClient>) -> Option<u64> {
    let request = node?.call_admin_if_walser(InsightRequest::UnderReplicated);
    env::clock::timeout(COUNT_TIMEOUT, request).await?.ok()?
}
