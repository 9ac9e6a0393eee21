//! What the parts of one round share.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

use broker::Image;
use client::{Admin, Cluster, Isolation, OffsetSpec, TopicPartition};
use futures_util::{FutureExt, StreamExt};
use metadata::mirrors::{Mirror, MirrorChange};
use records::Offset;

use crate::limits::ASKED_AT_ONCE;
use crate::mirrors::Mirrors;
use crate::source::Source;

/// The context of one pass over the source's metadata.
pub(super) struct Round<'a> {
    pub(super) mirrors: &'a Mirrors,
    pub(super) name: &'a str,
    pub(super) mirror: &'a Mirror,
    pub(super) source: &'a Source,
    /// This cluster, with a node's rights.
    pub(super) own: Cluster,
}

/// Turns an error into a problem for operators.
pub(super) trait ErrorAsText<T> {
    fn text(self) -> Result<T, String>;
}

impl<T, E: Display> ErrorAsText<T> for Result<T, E> {
    fn text(self) -> Result<T, String> {
        self.map_err(|it| it.to_string())
    }
}

impl Round<'_> {
    pub(super) fn image(&self) -> Arc<Image> {
        self.mirrors.node().image()
    }

    pub(super) fn theirs(&self) -> Admin {
        Admin::new(&self.source.cluster)
    }

    pub(super) async fn change(&self, change: MirrorChange) -> Result<(), String> {
        self.mirrors.change(self.name, change).await.map_err(|it| it.message)
    }
}

/// Looks up the offset `at` in each partition, without retries. Leaves out the partitions that do not answer.
pub(super) async fn offsets(
    cluster: &Cluster,
    places: impl Iterator<Item = TopicPartition> + Send,
    at: OffsetSpec,
    isolation: Isolation,
) -> HashMap<TopicPartition, Offset> {
    let wanted = Vec::from_iter(places.map(|it| (it, at)));
    let listed = Admin::new(cluster).list_offsets_now(isolation, &wanted).await;
    listed.into_iter().flatten().filter_map(|it| Some((it.place, it.offset?))).collect()
}

/// Runs the futures, `ASKED_AT_ONCE` at a time, and returns their results in order.
pub(super) async fn all<T: Send>(work: Vec<impl Future<Output = T> + Send>) -> Vec<T> {
    futures_util::stream::iter(work).buffered(ASKED_AT_ONCE).collect::<Vec<_>>().boxed().await
}
