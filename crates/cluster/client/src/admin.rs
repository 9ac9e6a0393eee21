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
pub(crate) mod reset;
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
        Admin {
            cluster: cluster.clone(),
        }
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
        self.cluster.refresh_brokers().await?;
        Ok(self.cluster.info())
    }

    /// Looks up offsets, and retries retriable errors. The results are in the order of `lookups`.
    pub async fn list_offsets(
        &self,
        isolation: Isolation,
        lookups: &[(TopicPartition, OffsetSpec)],
    ) -> Result<Vec<ListedOffset>, ClientError> {
        offsets::list_offsets(&self.cluster, isolation, lookups).await
    }

    /// Like [`Admin::list_offsets`], but without retries: a partition that cannot answer now
    /// returns its error.
    pub async fn try_list_offsets(
        &self,
        isolation: Isolation,
        lookups: &[(TopicPartition, OffsetSpec)],
    ) -> Vec<Result<ListedOffset, ClientError>> {
        offsets::try_list_offsets(&self.cluster, isolation, lookups).await
    }

    /// Returns a connection to the node that `target` stands for.
    async fn connect_to(&self, target: TargetNode<'_>) -> Result<Connection, ClientError> {
        match target {
            TargetNode::Controller => self.cluster.connect_to_controller().await,
            TargetNode::Any => self.cluster.connect_to_any().await,
            TargetNode::Node(id) => self.cluster.connect_to_node(id).await,
            TargetNode::GroupCoordinator(group) => {
                let kind = crate::cluster::CoordinatorKind::Group;
                self.cluster.connect_to_coordinator(kind, group).await
            }
        }
    }

    /// Sends a request to `target`, and retries with backoff until `parse_response` accepts the
    /// response, the error is not retriable, or the request timeout has passed.
    ///
    /// `build_request` receives the negotiated API version, for requests whose fields depend on it.
    async fn send_with_retries<R: Request, T>(
        &self,
        target: TargetNode<'_>,
        build_request: impl Fn(i16) -> R + Send,
        parse_response: impl Fn(R::Response) -> Result<T, ClientError> + Send,
    ) -> Result<T, ClientError> {
        let mut backoff = self.cluster.backoff();
        loop {
            let error = match self
                .send_once(target, &build_request, &parse_response)
                .await
            {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !error.is_retriable() {
                return Err(error);
            }

            match target {
                TargetNode::GroupCoordinator(group) => {
                    self.cluster
                        .invalidate_coordinator(crate::cluster::CoordinatorKind::Group, group);
                }
                // Another node may be the controller now.
                TargetNode::Controller => {
                    self.cluster.suspect_stale_metadata();
                    // If the refresh fails, the next attempt uses the old metadata.
                    drop(self.cluster.refresh_brokers().await);
                }
                TargetNode::Any => self.cluster.suspect_stale_metadata(),
                TargetNode::Node(_) => {}
            }

            // `wait` returns false once the request timeout has passed.
            if !backoff.wait().await {
                return Err(error);
            }
        }
    }

    /// Makes one attempt: connects to `target`, builds the request for the negotiated API version,
    /// and parses the response.
    async fn send_once<R: Request, T>(
        &self,
        target: TargetNode<'_>,
        build_request: &(impl Fn(i16) -> R + Send),
        parse_response: &(impl Fn(R::Response) -> Result<T, ClientError> + Send),
    ) -> Result<T, ClientError> {
        let connection = self.connect_to(target).await?;
        let request = build_request(connection.version::<R>()?);
        parse_response(connection.send(&request).await?)
    }
}

/// Turns a non-zero Kafka error code into an error. The error names the API `R`, the `subject` of
/// the request (such as a topic), and the broker's `message`.
fn check_error_code<R: Request>(
    code: i16,
    message: Option<&str>,
    subject: impl Fn() -> String,
) -> Result<(), ClientError> {
    ErrorCode::from_wire(code)
        .ok()
        .map_err(|code| ClientError::broker(R::KEY.name(), subject(), code, message))
}

/// The error for a response to `R` that has no entry for `subject`.
fn missing_in_response<R: Request>(subject: impl Into<String>) -> ClientError {
    ClientError::MissingInResponse {
        api: R::KEY.name(),
        subject: subject.into(),
    }
}
