//! Sends the requests of a backup or a restore to the running cluster, and retries them during a
//! failover.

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

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the suspension of trims is renewed: several times within the time for which a node
/// honours one request.
pub(crate) const TRIM_SUSPENSION_INTERVAL: Duration = Duration::from_secs(2);
/// A shorter wait is not reported. Once a request has used up its retry time, later requests of its
/// kind retry only this long.
const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the nodes may delete or compact records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trimming {
    Allowed,
    Suspended,
}

/// Which run of the backup has made a partition's copy so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyOrigin {
    ThisRun,
    EarlierRun,
}

/// Sends backup and restore requests to the cluster, and caches the metadata that was read last.
#[derive(Debug)]
pub(crate) struct ClusterClient<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) progress: &'a Progress,
    cached_image: Mutex<Arc<Image>>,
    controller_retry_timeout: Mutex<Duration>,
    leader_retry_timeout: Mutex<Duration>,
}

impl<'a> ClusterClient<'a> {
    pub(crate) fn new(
        cluster: &'a Cluster,
        progress: &'a Progress,
        controller_retry_timeout: Duration,
        leader_retry_timeout: Duration,
    ) -> ClusterClient<'a> {
        ClusterClient {
            cluster,
            progress,
            cached_image: Mutex::default(),
            controller_retry_timeout: controller_retry_timeout.into(),
            leader_retry_timeout: leader_retry_timeout.into(),
        }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.cluster.env().clock.wall_ms()
    }

    pub(crate) fn backoff(&self, retry_timeout: Duration) -> Backoff<'a> {
        Backoff::new(
            self.cluster.env(),
            Duration::from_millis(20),
            Duration::from_secs(2),
            retry_timeout,
        )
    }

    /// Backs off before the next attempt. Returns `error` if it is permanent, or if the retry time
    /// is used up. In the second case it also shortens `retry_timeout`, so that later requests fail
    /// fast.
    async fn wait_before_retry(
        &self,
        error: BackupError,
        backoff: &mut Backoff<'_>,
        retry_timeout: &Mutex<Duration>,
    ) -> Result<(), BackupError> {
        if !is_transient(&error) {
            return Err(error);
        }
        // The user is told the reason only once the retries have taken a noticeable time.
        if retry_timeout.lock().saturating_sub(backoff.time_left()) > SHORT_RETRY_TIMEOUT {
            self.progress.set_wait_reason(error.to_string());
        }
        if backoff.wait().await {
            return Ok(());
        }

        *retry_timeout.lock() = SHORT_RETRY_TIMEOUT;
        Err(error)
    }

    /// Fetches the current metadata from the controller, and caches it for finding leaders.
    #[env::boxed]
    pub(crate) async fn fetch_image(&self) -> Result<Arc<Image>, BackupError> {
        let records: Vec<MetadataRecord> = self
            .call_controller(BackupRequest::Metadata.encode())
            .await?;
        let image = Arc::new(Image::default().try_apply(&records).map_err(malformed)?.0);
        *self.cached_image.lock() = image.clone();
        Ok(image)
    }

    /// Sends a request to the controller, and retries transient failures.
    pub(crate) async fn call_controller<T: DeserializeOwned>(
        &self,
        request: Vec<u8>,
    ) -> Result<T, BackupError> {
        let mut backoff = self.backoff(*self.controller_retry_timeout.lock());
        loop {
            let attempt = async {
                self.cluster.refresh_brokers().await?;
                send_request(
                    &self.cluster.connect_to_controller().await?,
                    request.clone(),
                )
                .await
            };
            match attempt.await {
                Err(error) => {
                    self.wait_before_retry(error, &mut backoff, &self.controller_retry_timeout)
                        .await?;
                }
                response => return response,
            }
        }
    }

    /// Sends a request to a partition's leader, and retries transient failures with fresh metadata.
    /// `None` if the topic was deleted.
    pub(crate) async fn call_leader<T: DeserializeOwned>(
        &self,
        topic: TopicId,
        partition: i32,
        request: Vec<u8>,
    ) -> Result<Option<T>, BackupError> {
        let mut image = self.cached_image.lock().clone();
        let mut backoff = self.backoff(*self.leader_retry_timeout.lock());
        loop {
            let Some(topic_image) = image.topic_by_id(topic) else {
                return Ok(None);
            };
            let leader = topic_image
                .partition(partition)
                .and_then(|partition| partition.leader);
            let leader = leader.ok_or_else(|| {
                BackupError::Rejected(Kind::Unavailable.error(format_args!(
                    "{}-{partition} has no leader",
                    topic_image.name
                )))
            });

            match async { self.call_node(leader?, request.clone()).await }.await {
                Err(error) => {
                    self.wait_before_retry(error, &mut backoff, &self.leader_retry_timeout)
                        .await?;
                }
                response => return response.map(Some),
            }
            image = self.fetch_image().await?;
        }
    }

    /// Sends a request to one node, without retries.
    pub(crate) async fn call_node<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Vec<u8>,
    ) -> Result<T, BackupError> {
        send_request(&self.cluster.connect_to_node(node.0).await?, request).await
    }

    /// Tells all unfenced nodes to suspend retention and compaction for some seconds, or to allow
    /// them again. Returns the nodes that have responded.
    ///
    /// Failures are ignored: if such a node deletes records meanwhile, the backup notices the gap.
    #[env::boxed]
    pub(crate) async fn set_trimming(&self, trimming: Trimming) -> Vec<NodeId> {
        let is_suspended = trimming == Trimming::Suspended;
        let nodes = Vec::from_iter(
            self.cached_image
                .lock()
                .brokers()
                .filter(|broker| !broker.fenced)
                .map(|broker| broker.id),
        );
        let calls = nodes.into_iter().map(|node| async move {
            let response = timeout(
                TRIM_SUSPENSION_INTERVAL,
                self.call_node(node, BackupRequest::Hold(is_suspended).encode()),
            )
            .await?;
            response.ok().map(|()| node)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Fetches batches at `fetch_offset` from the partition's leader. The request names the last
    /// batch in `copy`, so that the leader can report whether its log has diverged. `origin` says
    /// whether that batch was copied by an earlier backup.
    ///
    /// Returns `None` if the topic was deleted.
    #[env::boxed]
    pub(crate) async fn fetch_batches(
        &self,
        copy: &SavedPartition,
        fetch_offset: i64,
        origin: CopyOrigin,
    ) -> Result<Option<StoredBatches>, BackupError> {
        let topic = TopicId(copy.topic_id);
        let is_old = origin == CopyOrigin::EarlierRun;
        let request = BackupRequest::Read {
            topic,
            partition: copy.partition,
            from: fetch_offset,
            last: copy.last,
            is_old,
        };
        self.call_leader(topic, copy.partition, request.encode())
            .await
    }
}

pub(crate) fn is_transient(error: &BackupError) -> bool {
    match error {
        BackupError::Client(error) => error.is_retriable(),
        BackupError::Rejected(error) => matches!(error.kind, Kind::Unavailable | Kind::NotFound),
        _ => false,
    }
}

/// Sends an admin request, and decodes the response: postcard after a zero byte, and JSON
/// otherwise.
async fn send_request<T: DeserializeOwned>(
    connection: &Connection,
    request: Vec<u8>,
) -> Result<T, BackupError> {
    let response = connection
        .send_node_request(request, REQUEST_TIMEOUT)
        .await?;
    if let Some(bytes) = response.strip_prefix(&[0]) {
        return postcard::from_bytes(bytes).map_err(|_| {
            malformed("the node's answer cannot be read; use the release that the cluster runs")
        });
    }
    admin::decode_response(&response).map_err(BackupError::Rejected)
}
