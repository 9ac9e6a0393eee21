//! Asks a node about a mirror, and puts its status into words.

use mirror::{MirrorRequest, PartitionStatus, Status};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::cli::connection::ConnectionArgs;
use crate::cli::mirror::MirrorArgs;
use crate::failure::Failure;
use crate::output::{Rows, escape_control_chars};
use crate::verbs::recover::NodeClient;

/// The most lines of one list in the text output. JSON has all.
const LINES_MAX: usize = 20;

/// Sends a request about mirrors to a node, and decodes the response. Fails if the broker is not
/// Walser.
pub(super) async fn call_mirror_api<T: DeserializeOwned>(
    connection: &ConnectionArgs,
    request: MirrorRequest,
) -> Result<T, Failure> {
    let response = Box::pin(NodeClient::connect(connection))
        .await?
        .call_admin_if_walser(request)
        .await?;
    response.ok_or_else(|| {
        Failure::failed(
            "this broker has no mirrors; -b names the Walser cluster that gets the copy",
        )
    })
}

pub(super) async fn fetch_status(mirror: &MirrorArgs) -> Result<Status, Failure> {
    let mut statuses: Vec<Status> = call_mirror_api(
        &mirror.connection,
        MirrorRequest::Status(Some(mirror.name.clone())),
    )
    .await?;
    statuses
        .pop()
        .ok_or_else(|| Failure::not_found("the mirror was deleted"))
}

/// What one row of a mirror's status table covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    PerTopic,
    PerPartition,
}

/// Formats a mirror's status: a heading, a table with the state and the lag of each topic or
/// partition, and its problems.
pub(super) fn format_status(status: &Status, detail: Detail) -> String {
    let is_per_partition = detail == Detail::PerPartition;
    let mut rows = Rows::new(if is_per_partition {
        &["topic", "partition", "state", "lag", "lag_seconds"]
    } else {
        &["topic", "partitions", "state", "lag", "lag_seconds"]
    });
    for row_partitions in status
        .partitions
        .chunk_by(|one, other| !is_per_partition && one.topic == other.topic)
    {
        let mut states = Vec::from_iter(row_partitions.iter().map(|partition| &*partition.state));
        states.sort_unstable();
        states.dedup();
        rows.push([
            json!(row_partitions[0].topic),
            if is_per_partition {
                json!(row_partitions[0].partition)
            } else {
                json!(row_partitions.len())
            },
            json!(states.join(", ")),
            json!(
                row_partitions
                    .iter()
                    .map(|partition| partition.lag)
                    .sum::<Option<i64>>()
            ),
            json!(
                row_partitions
                    .iter()
                    .filter_map(|partition| partition.lag_seconds)
                    .max()
            ),
        ]);
    }

    let stage = json!(status.stage);
    let stage = stage.as_str().unwrap_or_default();
    // A restore from a backup is a mirror without a source cluster.
    let heading = match &*status.source {
        "" => format!("mirror {} of a backup: {stage}\n", status.name),
        source => format!("mirror {} of the source {source}: {stage}\n", status.name),
    };
    let table = if rows.is_empty() {
        "no topic so far\n".to_owned()
    } else {
        rows.to_table()
    };
    let reasons = status.partitions.iter().filter_map(|partition| {
        Some(format!(
            "{}: {}",
            partition_name(partition),
            partition.reason.as_ref()?
        ))
    });
    heading + &table + &join_lines(status.problems.iter().cloned().chain(reasons))
}

pub(super) fn partition_name(partition: &PartitionStatus) -> String {
    format!("{}-{}", partition.topic, partition.partition)
}

/// Joins up to [`LINES_MAX`] lines for a terminal, and counts the rest in a last line.
pub(super) fn join_lines(items: impl Iterator<Item = String>) -> String {
    let items = Vec::from_iter(items);
    let more = (items.len() > LINES_MAX).then(|| {
        format!(
            "and {} more; --output json has all",
            items.len() - LINES_MAX
        )
    });
    items
        .into_iter()
        .take(LINES_MAX)
        .chain(more)
        .map(|line| escape_control_chars(&line) + "\n")
        .collect()
}
