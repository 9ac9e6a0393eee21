//! Asks the running cluster, and waits out a failover.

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
use crate::index::Saved;
use crate::progress::Progress;

const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// Several times within the time for which a node holds its trims.
pub(crate) const HOLD_EVERY: Duration = Duration::from_secs(2);
/// A shorter wait is not worth a word. After one request has waited in vain, the others of its kind wait only so long.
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

    /// Waits before the next attempt, or returns the error.
    async fn outlast(
        &self,
        error: BackupError,
        backoff: &mut Backoff<'_>,
        patience: &Mutex<Duration>,
    ) -> Result<(), BackupError> {
        if !is_passing(&error) {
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

    /// The present metadata.
    #[env::boxed]
    pub(crate) async fn image(&self) -> Result<Arc<Image>, BackupError> {
        let records: Vec<MetadataRecord> =
            self.at_controller(BackupRequest::Metadata.encode()).await?;
        let image = Arc::new(Image::default().try_apply(&records).map_err(malformed)?.0);
        *self.newest.lock() = image.clone();
        Ok(image)
    }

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
                Err(error) => self.outlast(error, &mut backoff, &self.controller_patience).await?,
                answer => return answer,
            }
        }
    }

    /// `None` if the topic was deleted.
    pub(crate) async fn at_leader<T: DeserializeOwned>(
        &self,
        topic: TopicId,
        partition: i32,
        request: Vec<u8>,
    ) -> Result<Option<T>, BackupError> {
        let mut image = self.newest.lock().clone();
        let mut backoff = self.backoff(*self.leader_patience.lock());
        loop {
            let Some(known) = image.topic_by_id(topic) else { return Ok(None) };
            let leader = known.partition(partition).and_then(|it| it.leader);
            let leader = leader.ok_or_else(|| {
                BackupError::Refused(
                    Kind::Unavailable
                        .because(format_args!("{}-{partition} has no leader", known.name)),
                )
            });

            match async { self.at_node(leader?, request.clone()).await }.await {
                Err(error) => self.outlast(error, &mut backoff, &self.leader_patience).await?,
                answer => return answer.map(Some),
            }
            image = self.image().await?;
        }
    }

    /// One attempt.
    pub(crate) async fn at_node<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Vec<u8>,
    ) -> Result<T, BackupError> {
        ask(&self.cluster.node(node.0).await?, request).await
    }

    /// Tells all nodes to refuse trims for some seconds, or to allow them again. Returns those that have answered. If another one
    /// trims, the copy notices the gap.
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

    /// The batches that follow a copy. `None` if the topic was deleted.
    #[env::boxed]
    pub(crate) async fn read(
        &self,
        copy: &Saved,
        from: i64,
        is_old: bool,
    ) -> Result<Option<StoredBatches>, BackupError> {
        let topic = TopicId(copy.topic_id);
        let request =
            BackupRequest::Read { topic, partition: copy.partition, from, last: copy.last, is_old };
        self.at_leader(topic, copy.partition, request.encode()).await
    }
}

pub(crate) fn is_passing(error: &BackupError) -> bool {
    match error {
        BackupError::Client(error) => error.is_retriable(),
        BackupError::Refused(error) => matches!(error.kind, Kind::Unavailable | Kind::NotFound),
        _ => false,
    }
}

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
    admin::read(&answer).map_err(|error| match error.message.starts_with(admin::UNKNOWN) {
        true => BackupError::Conflict("a node runs an older release, or was built without mirrors; use the command of its release".to_owned()),
        false => BackupError::Refused(error),
    })
}
