//! Asks the running cluster for its metadata and its batches, and waits out a failover.

use std::sync::Arc;
use std::time::Duration;

use broker::stored::StoredBatches;
use client::{Cluster, Connection};
use env::Backoff;
use gateway::admin::{self, AdminRequest};
use gateway::{BackupRequest, Kind};
use metadata::{Image, MetadataRecord, TopicId};
use serde::de::DeserializeOwned;

use crate::error::{BackupError, malformed};
use crate::index::Saved;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Several times within the time for which a node holds its trims.
pub(crate) const HOLD_EVERY: Duration = Duration::from_secs(2);
/// A partition may be without a leader for so long.
const PATIENCE: Duration = Duration::from_secs(60);

/// The cluster, and the metadata that was read last.
pub(crate) struct Source {
    pub(crate) cluster: Cluster,
    newest: parking_lot::Mutex<Arc<Image>>,
}

impl Source {
    pub(crate) fn new(cluster: &Cluster) -> Source {
        Source { cluster: cluster.clone(), newest: parking_lot::Mutex::default() }
    }

    fn backoff(&self) -> Backoff<'_> {
        Backoff::new(
            self.cluster.env(),
            Duration::from_millis(20),
            Duration::from_secs(2),
            PATIENCE,
        )
    }

    /// The present metadata.
    pub(crate) async fn image(&self) -> Result<Arc<Image>, BackupError> {
        let mut backoff = self.backoff();
        let records: Vec<MetadataRecord> = loop {
            let asking = async {
                self.cluster.refresh().await?;
                ask(&self.cluster.controller().await?, BackupRequest::Metadata).await
            };
            match asking.await {
                Err(error) if is_passing(&error) && backoff.wait().await => {}
                outcome => break outcome?,
            }
        };
        let image = Arc::new(Image::default().try_apply(&records).map_err(malformed)?.0);
        *self.newest.lock() = image.clone();
        Ok(image)
    }

    /// Tells all nodes to refuse trims for some seconds, or to allow them again. If a node misses this and trims, the copy notices the gap.
    pub(crate) async fn hold_trims(&self, is_held: bool) {
        let image = self.newest.lock().clone();
        let asking = image.brokers().filter(|it| !it.fenced).map(|node| async move {
            ask::<()>(&self.cluster.node(node.id.0).await?, BackupRequest::Hold(is_held)).await
        });
        env::clock::timeout(HOLD_EVERY, futures_util::future::join_all(Vec::from_iter(asking)))
            .await;
    }

    /// The batches that follow a copy. `None` if the topic was deleted.
    pub(crate) async fn read(
        &self,
        copy: &Saved,
        from: i64,
        is_old: bool,
    ) -> Result<Option<StoredBatches>, BackupError> {
        let (topic, partition) = (TopicId(copy.topic_id), copy.partition);
        let request = BackupRequest::Read { topic, partition, from, last: copy.last, is_old };
        let (mut image, mut backoff) = (self.newest.lock().clone(), self.backoff());
        loop {
            let Some(known) = image.topic_by_id(topic) else { return Ok(None) };
            let leader = known.partition(partition).and_then(|it| it.leader);
            let leader = leader
                .ok_or_else(|| BackupError::Refused(Kind::Unavailable.because("it has no leader")));
            match async { ask(&self.cluster.node(leader?.0).await?, request).await }.await {
                Err(error) if is_passing(&error) && backoff.wait().await => {
                    image = self.image().await?;
                }
                outcome => return outcome.map(Some),
            }
        }
    }
}

fn is_passing(error: &BackupError) -> bool {
    match error {
        BackupError::Client(error) => error.is_retriable(),
        BackupError::Refused(error) => matches!(error.kind, Kind::Unavailable | Kind::NotFound),
        _ => false,
    }
}

async fn ask<T: DeserializeOwned>(
    connection: &Connection,
    request: BackupRequest,
) -> Result<T, BackupError> {
    let answer = connection.ask_node(request.encode(), ANSWER_WITHIN).await?;
    match answer.strip_prefix(&[0]) {
        Some(bytes) => postcard::from_bytes(bytes).map_err(|_| {
            malformed("the node's answer cannot be read; use the release that the cluster runs")
        }),
        None => Err(admin::read::<()>(&answer)
            .err()
            .map_or_else(|| malformed("the node's answer is empty"), BackupError::Refused)),
    }
}
