//! Sends the requests of a backup or a restore to the running cluster, and retries them during a failover.

use std::sync::Arc;
use std::time::Duration;

use broker::stored::StoredBatches;
use client::{Cluster, Connection};
use env::Backoff;
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::admin::{self, AdminRequest};
use gateway::{BackupRequest, Kind};
use metadata::{Image, MetadataRecord, NodeId, TopicId};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// How often the suspension of trims is renewed: several times within the time for which a node honours one request.
pub(crate) const HOLD_EVERY: Duration = Duration::from_secs(2);
/// A shorter wait is not reported. Once a request has used up its retry time, later requests of its kind retry only this long.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// The cluster, and the metadata that was read last.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) progress: &'a Progress,
    newest: Mutex<Arc<Image>>,
    controller_patience: Mutex<Duration>,
    leader_patience: Mutex<Duration>,
}

impl<'a> Source<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        progress: &'a Progress,
        controller_patience: Duration,
        leader_patience: Duration,
    ) -> Source<'a> {
        Source {
            cluster,
            progress,
            newest: Mutex::default(),
            controller_patience: controller_patience.into(),
            leader_patience: leader_patience.into(),
        }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.cluster.env().clock.wall_ms()
    }

    pub(crate) fn backoff(&self, patience: Duration) -> Backoff<'a> {
        Backoff::new(
            self.cluster.env(),
            Duration::from_millis(20),
            Duration::from_secs(2),
            patience,
        )
    }

    /// Backs off before the next attempt. Returns `error` if it is permanent, or if the retry time is used up. In the second case it
    /// also cuts `patience`, the retry time of later requests, to [`SHORT_WAIT`].
    async fn wait_before_retry(
        &self,
        error: BackupError,
        backoff: &mut Backoff<'_>,
        patience: &Mutex<Duration>,
    ) -> Result<(), BackupError> {
        if !is_transient(&error) {
            return Err(error);
        }
        if patience.lock().saturating_sub(backoff.left()) > SHORT_WAIT {
            self.progress.note_wait(error.to_string());
        }
        if backoff.wait().await {
            return Ok(());
        }

        *patience.lock() = SHORT_WAIT;
        Err(error)
    }

    /// Fetches the current metadata from the controller, and caches it for finding leaders.
    #[env::boxed]
    pub(crate) async fn image(&self) -> Result<Arc<Image>, BackupError> {
        let records: Vec<MetadataRecord> =
            self.at_controller(BackupRequest::Metadata.encode()).await?;
        let image = Arc::new(Image::default().try_apply(&records).map_err(malformed)?.0);
        *self.newest.lock() = image.clone();
        Ok(image)
    }

    /// Sends a request to the controller, and retries transient failures.
    pub(crate) async fn at_controller<T: DeserializeOwned>(
        &self,
        request: Vec<u8>,
    ) -> Result<T, BackupError> {
        let mut backoff = self.backoff(*self.controller_patience.lock());
        loop {
            let asking = async {
                self.cluster.refresh().await?;
                ask(&self.cluster.controller().await?, request.clone()).await
            };
            match asking.await {
                Err(error) => {
                    self.wait_before_retry(error, &mut backoff, &self.controller_patience).await?;
                }
                answer => return answer,
            }
        }
    }

    /// Sends a request to a partition's leader, and retries transient failures with fresh metadata. `None` if the topic was deleted.
    pub(crate) async fn at_leader<T: DeserializeOwned>(
        &self,
        topic: TopicId,
        partition: i32,
        request: Vec<u8>,
    ) -> Result<Option<T>, BackupError> {
        let mut image = self.newest.lock().clone();
        let mut backoff = self.backoff(*self.leader_patience.lock());
        loop {
            let Some(topic_image) = image.topic_by_id(topic) else { return Ok(None) };
            let leader = topic_image.partition(partition).and_then(|it| it.leader);
            let leader = leader.ok_or_else(|| {
                BackupError::Refused(
                    Kind::Unavailable
                        .because(format_args!("{}-{partition} has no leader", topic_image.name)),
                )
            });

            match async { self.at_node(leader?, request.clone()).await }.await {
                Err(error) => {
                    self.wait_before_retry(error, &mut backoff, &self.leader_patience).await?;
                }
                answer => return answer.map(Some),
            }
            image = self.image().await?;
        }
    }

    /// Sends a request to one node, without retries.
    pub(crate) async fn at_node<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Vec<u8>,
    ) -> Result<T, BackupError> {
        ask(&self.cluster.node(node.0).await?, request).await
    }

    /// Tells all nodes to refuse trims for some seconds, or to allow them again. Returns the nodes that have answered. If a node that
    /// has not answered trims, the copy notices the gap.
    #[env::boxed]
    pub(crate) async fn hold_trims(&self, is_held: bool) -> Vec<NodeId> {
        let nodes =
            Vec::from_iter(self.newest.lock().brokers().filter(|it| !it.fenced).map(|it| it.id));
        let asking = nodes.into_iter().map(|node| async move {
            let answer =
                timeout(HOLD_EVERY, self.at_node(node, BackupRequest::Hold(is_held).encode()))
                    .await?;
            answer.ok().map(|()| node)
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// Fetches batches at the offset `from` from the partition's leader, which also checks that its log continues `copy`. `is_old` says
    /// that an earlier run has made the copy. `None` if the topic was deleted.
    #[env::boxed]
    pub(crate) async fn read(
        &self,
        copy: &SavedPartition,
        from: i64,
        is_old: bool,
    ) -> Result<Option<StoredBatches>, BackupError> {
        let topic = TopicId(copy.topic_id);
        let request =
            BackupRequest::Read { topic, partition: copy.partition, from, last: copy.last, is_old };
        self.at_leader(topic, copy.partition, request.encode()).await
    }
}

pub(crate) fn is_transient(error: &BackupError) -> bool {
    match error {
        BackupError::Client(error) => error.is_retriable(),
        BackupError::Refused(error) => matches!(error.kind, Kind::Unavailable | Kind::NotFound),
        _ => false,
    }
}

/// Sends an admin request, and decodes the answer: postcard after a zero byte, and JSON otherwise.
async fn ask<T: DeserializeOwned>(
    connection: &Connection,
    request: Vec<u8>,
) -> Result<T, BackupError> {
    let answer = connection.ask_node(request, ANSWER_WITHIN).await?;
    if let Some(bytes) = answer.strip_prefix(&[0]) {
        return postcard::from_bytes(bytes).map_err(|_| {
            malformed("the node's answer cannot be read; use the release that the cluster runs")
        });
    }
    admin::read(&answer).map_err(BackupError::Refused)
}
