//! Metadata records, the cluster image, the controller's decisions, and the quorum that runs them.
//!
//! Data flows one way through four parts. A [`MetadataRecord`] states one fact and is stored in the
//! metadata log. An [`Image`] is the state that a sequence of records adds up to; it is immutable,
//! and a newer image replaces it. [`decide()`] is a pure function: it takes an image and an
//! [`Operation`] and returns records and an [`Outcome`]. The [`Quorum`] appends the records to the
//! replicated log and replays them once they are committed. Replay ([`Image::apply`]) is the only
//! mutation.
//!
//! Invariants:
//! - The same records in the same order give the same image on every node.
//! - Records are replayed only on the image they were decided against (see [`quorum`]).
//! - An outcome is returned only after its records are committed and replayed. With one voter,
//!   committed means synced.
//!
//! Deliberately absent: the validity of configuration values (callers check who may set what),
//! groups and offsets (they are stored in internal topics), and client protocols.

pub mod balance;
mod controller_error;
pub mod decide;
mod delta;
mod feature;
mod files;
mod ids;
mod image;
pub mod internal;
mod latencies;
mod legacy;
mod level;
mod level_gate;
pub mod limits;
pub mod mirror_scope;
pub mod mirrors;
mod new_topic;
mod node_list;
mod operation;
mod placement;
mod placement_control;
pub mod quorum;
mod record;
mod replay;
mod reused_offsets;
#[cfg(feature = "test-support")]
pub mod round_trip;
mod safety;
mod shared_list;
mod shared_settings;
pub mod streams;
mod tiers;
mod topic_name;
pub mod topology;

pub use controller_error::ControllerError;
pub use decide::{ControllerDefaults, decide};
pub use delta::{Delta, PartitionRef};
pub use feature::{Downgrade, Feature};
pub use ids::{IdError, NodeId, TopicId};
pub use image::Image;
pub use image::broker::{BrokerImage, Directory, Endpoint, SecurityProtocol};
pub use image::settings::{ConfigResource, SharedValues};
pub use image::topic::{PartitionImage, Reassignment, TopicImage};
pub use internal::{ACTORS_TOPIC, NOTIFY_TOPIC, SCHEMAS_TOPIC};
pub use latencies::{Latencies, Symptom};
pub use level::Level;
pub use new_topic::{NewTopic, Placement};
pub use node_list::NodeList;
pub use operation::{
    AdoptedTopic, ConfigAlteration, ConfigChange, ConfigEdit, CreatedTopic, DataLossReport,
    DirectoryChange, DirectoryLoads, ForcedLeader, IsrChange, NewPartitions, NewReplicas,
    Operation, Outcome, ProducerIdBlock,
};
pub use placement_control::{
    BalancerState, Move, MoveReason, PartitionAtEpoch, PlacementCommand, PlacementMode,
    RebalanceTrigger, ReplicaProblem, ServiceState,
};
pub use quorum::{
    Admission, BoxFuture, Change, ClusterClock, ClusterDiscovery, DirectoryTrust, DiscoveryOutcome,
    MemberStatus, Observer, PeerStatus, Quorum, QuorumConfig, QuorumError, QuorumStatus,
    Reachability, Survivors, Watch, reject_old_node,
};
pub use record::{MetadataRecord, RecordError};
pub use replay::ReplayError;
pub use safety::{ElectionState, Identity, LossEpochs, Recovery, SyncReplicas};
pub use shared_list::SharedList;
pub use shared_settings::{
    OMITTED_SETTINGS_KEY, SHARED_SETTINGS, SafestValue, trim_mqtt_prefix, unmapped_topics,
};
pub use subjects::service::Mode;
pub use templates::CatalogRequest;
pub use tiers::{
    CrossingTransaction, LOCATION_SETTING, RemoteLogRange, TierGeneration, TierOperation,
};
pub use topic_name::check_topic_name;
