//! The partitions that have a replica which is not in sync, for `cluster status` and `cluster check`.

use std::sync::Arc;

use client::Topic;
use serde_json::json;

use crate::output::{self, Rows};

/// Partitions that are listed one by one. Of more, only the number is shown.
const LISTED_MAX: usize = 20;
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

/// Formats the result of [`rows`] for `cluster status`.
pub(super) fn text(under_replicated: &Rows) -> String {
    match under_replicated.len() {
        0 => format!("{ALL_IN_SYNC}\n"),
        count if count <= LISTED_MAX => {
            format!("partitions with replicas that are not in sync:\n{}", under_replicated.table())
        }
        count => format!(
            "{} partitions have replicas that are not in sync; -o json lists them\n",
            output::thousands(count as u64)
        ),
    }
}
