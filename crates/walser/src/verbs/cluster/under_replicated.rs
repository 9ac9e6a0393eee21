//! The partitions that have a replica which is not in sync, for `cluster status` and `cluster check`.

use std::sync::Arc;
use std::time::Duration;

use client::Topic;
use insight::request::InsightRequest;
use serde_json::json;

use crate::output::{self, Rows};
use crate::verbs::recover::Node;

/// Partitions that are listed one by one. Of more, only the number is shown.
const LISTED_MAX: usize = 20;
/// The status has to appear even if a sick node cannot count.
const COUNT_WITHIN: Duration = Duration::from_secs(5);
pub(super) const ALL_IN_SYNC: &str = "every partition has all its replicas in sync";

/// A table of the partitions that have replicas out of sync.
pub(super) fn rows(topics: &[Arc<Topic>]) -> Rows {
    let mut rows = Rows::new(&["topic", "partition", "leader", "replicas", "in sync"]);
    for topic in topics {
        for partition in topic.partitions.iter().filter(|it| it.isr.len() < it.replicas.len()) {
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

/// Formats the result of [`rows`] for `cluster status`. `silent` lists the nodes that count as alive, but have not answered.
pub(super) async fn text(under_replicated: &Rows, silent: &[i32], node: Option<&Node>) -> String {
    match under_replicated.len() {
        0 if silent.is_empty() => match count_on(node).await {
            None | Some(0) => format!("{ALL_IN_SYNC}\n"),
            Some(count) => {
                format!("partitions that wait for another replica: {}\n", output::thousands(count))
            }
        },
        0 => silent
            .iter()
            .map(|id| format!("node {id} does not answer, so its replicas may be out of sync\n"))
            .collect::<Vec<_>>()
            .concat(),
        count if count <= LISTED_MAX => {
            format!("partitions with replicas that are not in sync:\n{}", under_replicated.table())
        }
        count => format!(
            "{} partitions have replicas that are not in sync; -o json lists them\n",
            output::thousands(count as u64)
        ),
    }
}

/// Asks `node` how many partitions lack a replica. Unlike [`rows`], it also counts replicas that the controller has yet to add.
/// Returns `None` if the node is not Walser, refuses the caller or is too slow.
async fn count_on(node: Option<&Node>) -> Option<u64> {
    let asking = node?.administer_if_walser(InsightRequest::UnderReplicated);
    env::clock::timeout(COUNT_WITHIN, asking).await?.ok()?
}
