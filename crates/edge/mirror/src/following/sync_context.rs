//! What the parts of one sync with the source share.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

use broker::Image;
use client::{Admin, Cluster, Isolation, OffsetSpec, TopicPartition};
use futures_util::{FutureExt, StreamExt};
use metadata::mirrors::{Mirror, MirrorChange};
use records::Offset;

use crate::limits::ASKED_AT_ONCE;
use crate::mirrors::MirrorService;
use crate::source::Source;

/// The context of one sync of the source's metadata.
pub(super) struct SyncContext<'a> {
    pub(super) mirrors: &'a MirrorService,
    pub(super) mirror_name: &'a str,
    pub(super) mirror: &'a Mirror,
    pub(super) source: &'a Source,
    /// This cluster, with a node's permissions.
    pub(super) local_cluster: Cluster,
}

/// Whether another sync follows this one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncKind {
    Periodic,
    /// The last one before a promotion, which has to be complete.
    Final,
}

/// Turns an error into a problem for operators.
pub(super) trait ErrorAsText<T> {
    fn err_to_string(self) -> Result<T, String>;
}

impl<T, E: Display> ErrorAsText<T> for Result<T, E> {
    fn err_to_string(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}

impl SyncContext<'_> {
    pub(super) fn image(&self) -> Arc<Image> {
        self.mirrors.node().image()
    }

    pub(super) fn source_admin(&self) -> Admin {
        Admin::new(&self.source.cluster)
    }

    pub(super) async fn submit_change(&self, change: MirrorChange) -> Result<(), String> {
        self.mirrors
            .submit_change(self.mirror_name, change)
            .await
            .map_err(|error| error.message)
    }
}

/// Looks up the offset for `spec` in each partition, without retries. Leaves out the partitions
/// that do not respond.
pub(super) async fn list_offsets_once(
    cluster: &Cluster,
    partitions: impl Iterator<Item = TopicPartition> + Send,
    spec: OffsetSpec,
    isolation: Isolation,
) -> HashMap<TopicPartition, Offset> {
    let queries = Vec::from_iter(partitions.map(|partition| (partition, spec)));
    let listed = Admin::new(cluster)
        .try_list_offsets(isolation, &queries)
        .await;
    listed
        .into_iter()
        .flatten()
        .filter_map(|entry| Some((entry.topic_partition, entry.offset?)))
        .collect()
}

/// Runs the futures, `ASKED_AT_ONCE` at a time, and returns their results in order.
pub(super) async fn run_concurrently<T: Send>(work: Vec<impl Future<Output = T> + Send>) -> Vec<T> {
    futures_util::stream::iter(work)
        .buffered(ASKED_AT_ONCE)
        .collect::<Vec<_>>()
        .boxed()
        .await
}
