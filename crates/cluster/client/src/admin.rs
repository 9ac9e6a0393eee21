//! Administrative requests: topics, settings, groups, offsets and log directories.
//!
//! Each function sends one request to the node that answers it, and repeats it while the error is
//! retriable. Sentinel values of the protocol become `Option`; errors carry the broker's own
//! message.

pub(crate) mod configs;
pub(crate) mod description;
pub(crate) mod group_kinds;
pub(crate) mod group_offsets;
pub(crate) mod groups;
pub(crate) mod log_dirs;
pub(crate) mod nodes;
mod policy;
pub(crate) mod topics;

use std::sync::Arc;

use wire::{ErrorCode, Request};

use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::error::ClientError;
use crate::metadata::{ClusterInfo, Topic, TopicPartition};
use crate::offsets::{self, Isolation, ListedOffset, OffsetSpec};

/// Administers a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Cluster,
}

/// The node that a request is sent to.
#[derive(Clone, Copy, Debug)]
enum TargetNode<'a> {
    Controller,
    Any,
    Node(i32),
    GroupCoordinator(&'a str),
}

impl Admin {
    /// An admin client for this cluster.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        Admin { cluster: cluster.clone() }
    }

    /// All topics with their partitions, sorted by name.
    pub async fn list_topics(&self) -> Result<Vec<Arc<Topic>>, ClientError> {
        self.cluster.topics().await
    }

    /// A topic with its partitions, read from the cluster and not from the cache.
    #[env::boxed]
    pub async fn describe_topic(&self, name: &str) -> Result<Arc<Topic>, ClientError> {
        self.cluster.uncache_topic(name);
        self.cluster.topic(name).await
    }

    /// The cluster's id, controller and brokers, read from the cluster and not from the cache.
    #[env::boxed]
    pub async fn describe_cluster(&self) -> Result<ClusterInfo, ClientError> {
        self.cluster.refresh().await?;
        Ok(self.cluster.info())
    }

    /// Looks up offsets. The results are in the order of `wanted`.
    pub async fn list_offsets(
        &self,
        isolation: Isolation,
        wanted: &[(TopicPartition, OffsetSpec)],
    ) -> Result<Vec<ListedOffset>, ClientError> {
        offsets::list_offsets(&self.cluster, isolation, wanted).await
    }

    /// Like [`Admin::list_offsets`], but without retries: a partition that cannot answer now
    /// returns its error.
    pub async fn list_offsets_now(
        &self,
        isolation: Isolation,
        wanted: &[(TopicPartition, OffsetSpec)],
    ) -> Vec<Result<ListedOffset, ClientError>> {
        offsets::list_offsets_now(&self.cluster, isolation, wanted).await
    }

    async fn connection(&self, to: TargetNode<'_>) -> Result<Connection, ClientError> {
        match to {
            TargetNode::Controller => self.cluster.controller().await,
            TargetNode::Any => self.cluster.any().await,
            TargetNode::Node(id) => self.cluster.node(id).await,
            TargetNode::GroupCoordinator(group) => {
                let kind = crate::cluster::CoordinatorKind::Group;
                self.cluster.coordinator(kind, group).await
            }
        }
    }

    /// Sends a request until `read` accepts the response or fails with an error that is not
    /// retriable.
    ///
    /// `make` receives the version that will be used, for requests whose fields depend on it.
    async fn ask<R: Request, T>(
        &self,
        to: TargetNode<'_>,
        make: impl Fn(i16) -> R + Send,
        read: impl Fn(R::Response) -> Result<T, ClientError> + Send,
    ) -> Result<T, ClientError> {
        let mut backoff = self.cluster.backoff();
        loop {
            let error = match self.ask_once(to, &make, &read).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !error.is_retriable() {
                return Err(error);
            }

            match to {
                TargetNode::GroupCoordinator(group) => {
                    self.cluster.forget_coordinator(crate::cluster::CoordinatorKind::Group, group);
                }
                // Another node may be the controller now.
                TargetNode::Controller => {
                    self.cluster.doubt_metadata();
                    drop(self.cluster.refresh().await);
                }
                TargetNode::Any => self.cluster.doubt_metadata(),
                TargetNode::Node(_) => {}
            }

            if !backoff.wait().await {
                return Err(error);
            }
        }
    }

    /// Makes one attempt of [`Admin::ask`]: connects, builds the request for the negotiated version, and reads the response.
    async fn ask_once<R: Request, T>(
        &self,
        to: TargetNode<'_>,
        make: &(impl Fn(i16) -> R + Send),
        read: &(impl Fn(R::Response) -> Result<T, ClientError> + Send),
    ) -> Result<T, ClientError> {
        let connection = self.connection(to).await?;
        let request = make(connection.version::<R>()?);
        read(connection.send(&request).await?)
    }
}

/// Fails unless `code` is zero. The error names the request `R` and its `subject`, and has the broker's `message`.
fn check<R: Request>(
    code: i16,
    message: Option<&str>,
    subject: impl Fn() -> String,
) -> Result<(), ClientError> {
    ErrorCode::from_wire(code)
        .ok()
        .map_err(|code| ClientError::broker(R::KEY.name(), subject(), code, message))
}

/// The error for a response that leaves out what `R` asked about.
fn missing<R: Request>(subject: impl Into<String>) -> ClientError {
    ClientError::Missing { api: R::KEY.name(), subject: subject.into() }
}
