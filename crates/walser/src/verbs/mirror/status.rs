//! Asks a node about a mirror, and puts its status into words.

use mirror::{MirrorRequest, PartitionStatus, Status};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::cli::mirror::MirrorArgs;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{Rows, harmless};
use crate::verbs::recover::Node;

/// The most lines of one list in the text output. JSON has all.
const REASONS_MAX: usize = 20;

pub(super) async fn ask<T: DeserializeOwned>(
    remote: &Remote,
    request: MirrorRequest,
) -> Result<T, Failure> {
    let answer = Box::pin(Node::reach(remote)).await?.administer_if_walser(request).await?;
    answer.ok_or_else(|| {
        Failure::failed(
            "this broker has no mirrors; -b names the Walser cluster that gets the copy",
        )
    })
}

pub(super) async fn status(mirror: &MirrorArgs) -> Result<Status, Failure> {
    let mut all: Vec<Status> =
        ask(&mirror.remote, MirrorRequest::Status(Some(mirror.name.clone()))).await?;
    all.pop().ok_or_else(|| Failure::not_found("the mirror was deleted"))
}

/// Formats a mirror's status: a heading, a table and its problems. The table has a row for each partition if `has_partitions`, and
/// otherwise for each topic.
pub(super) fn describe(status: &Status, has_partitions: bool) -> String {
    let mut rows = Rows::new(if has_partitions {
        &["topic", "partition", "state", "lag", "lag_seconds"]
    } else {
        &["topic", "partitions", "state", "lag", "lag_seconds"]
    });
    for same in status.partitions.chunk_by(|one, other| !has_partitions && one.topic == other.topic)
    {
        let mut states = Vec::from_iter(same.iter().map(|it| &*it.state));
        states.sort_unstable();
        states.dedup();
        rows.push([
            json!(same[0].topic),
            if has_partitions { json!(same[0].partition) } else { json!(same.len()) },
            json!(states.join(", ")),
            json!(same.iter().map(|it| it.lag).sum::<Option<i64>>()),
            json!(same.iter().filter_map(|it| it.lag_seconds).max()),
        ]);
    }

    let stage = json!(status.stage);
    let stage = stage.as_str().unwrap_or_default();
    let head = match &*status.source {
        "" => format!("mirror {} of a backup: {stage}\n", status.name),
        source => format!("mirror {} of the source {source}: {stage}\n", status.name),
    };
    let table = if rows.is_empty() { "no topic so far\n".to_owned() } else { rows.table() };
    let reasons = status
        .partitions
        .iter()
        .filter_map(|it| Some(format!("{}: {}", partition_name(it), it.reason.as_ref()?)));
    head + &table + &lines(status.problems.iter().cloned().chain(reasons))
}

pub(super) fn partition_name(it: &PartitionStatus) -> String {
    format!("{}-{}", it.topic, it.partition)
}

/// Joins up to [`REASONS_MAX`] lines for a terminal, and counts the rest in a last line.
pub(super) fn lines(all: impl Iterator<Item = String>) -> String {
    let all = Vec::from_iter(all);
    let more = (all.len() > REASONS_MAX)
        .then(|| format!("and {} more; --output json has all", all.len() - REASONS_MAX));
    all.into_iter().take(REASONS_MAX).chain(more).map(|it| harmless(&it) + "\n").collect()
}
