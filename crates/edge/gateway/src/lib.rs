//! Gives every protocol access to the whole cluster from any node: authorization, routing and
//! storage. Protocols own all other decisions.
//!
//! A connection gets an [`Agent`], whose operations check the caller's permissions. A protocol's
//! background tasks get the [`InternalClient`], which has a node's permissions. Both send requests,
//! which the [`Router`] takes to a leader, over the link if that is another node. A protocol adds
//! its own requests with [`Rpc`] and [`admin::AdminRequest`].
//!
//! Invariant: nothing here is durable. All state is in logs, so a client can continue at any other
//! node.

pub mod admin;
mod agent;
pub mod dialing;
mod error;
mod eviction;
pub mod filter;
pub mod finding;
mod flow;
pub mod following;
mod gateway;
mod group_deletion;
mod idempotency;
mod kafka_writes;
mod leader;
pub mod limits;
mod operations;
mod peers;
mod producer;
mod recoveries;
mod relays;
mod remote;
mod request;
mod router;
pub mod stored;
pub mod surveyor;
pub mod transactions;

pub use agent::{Agent, reject_internal_topic};
pub use broker::link;
pub use error::{Error, Kind, Result, incomplete_response, not_found, unavailable};
pub use eviction::Eviction;
pub use filter::Expression;
pub use flow::WriteFlow;
pub use gateway::Gateway;
pub use idempotency::IdempotencyKey;
pub use operations::accounts::{Accounts, ImportedAccounts};
pub use operations::backup::BackupRequest;
pub use operations::batches::FetchedBatches;
pub use operations::certificates::CertificateRequest;
pub use operations::groups::CommittedOffsets;
pub use operations::letters::{DeadLetterCursor, DeadLetterQueueHooks};
pub use operations::queues::{LeaseOptions, ProducerDecision};
pub use operations::settings::SettingsTarget;
pub use operations::users::{PasswordSalt, UserRequest};
pub use operations::writing::Deferral;
pub use peers::{
    EARLIEST_TIMESTAMP, KafkaClientFactory, LATEST_TIMESTAMP, Offsets, retry_while_unavailable,
};
pub use producer::{Producer, merge_batches};
pub use recoveries::RecoveryCheck;
pub use relays::ResponsePools;
pub use remote::{AbortOnDrop, InternalClient};
pub use request::{
    ConditionalAppend, Disposition, KeySeekTarget, LeaseSource, LiteTopics, Position, Pull,
    PullResult, ReadSelection,
};
pub use router::{RequestDeadlines, Router, Rpc};
pub use stored::Delivery;
pub use stored::{PartitionId, Response, StoredRecord, TopicAndPartition};
