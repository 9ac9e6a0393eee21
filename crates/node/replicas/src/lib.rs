//! The partitions of one node: applying metadata, appending, reading, memory, retention, compaction
//! and repair.
//!
//! [`Node`] has the settings and the metadata, and [`Replicas`] the partitions. The other parts
//! work in the background, and hold handles to these two. The layer above takes part only as an
//! [`Observer`].

pub mod append;
pub mod apply;
pub mod budget;
pub mod cleaner;
pub mod cleaner_state;
mod cold_reads;
pub mod conditional;
pub mod counting;
mod dead_letters;
pub mod entries;
pub mod error;
pub mod filtered;
pub mod flush;
mod free_requests;
mod freeing;
pub mod full_disk;
pub mod indexer;
pub mod key_filters;
pub mod late_starts;
pub mod limits;
pub mod log_dirs;
pub mod moves;
mod mqtt_key_check;
mod node;
mod notifier;
mod observer;
pub mod offsets;
mod pause_state;
pub mod pauses;
pub mod positions;
mod producer_ids;
mod queue_topics;
pub mod read;
pub mod refusals;
pub mod registration;
pub mod repair;
mod replicas;
pub mod requests;
pub mod schema_gate;
pub mod scrub;
pub mod search;
pub mod sources;
mod start_error;
pub mod stored;
mod throttle;
pub mod tiers;
mod topic_table;
pub mod topics;
pub mod troubles;
pub mod upkeep;
mod visible;
pub mod watermarks;

pub use cold_reads::ColdReads;
pub use dead_letters::{DeadLetterTopicCreation, DuplicateSearch, check_dead_letter_topic};
pub use node::{Node, SubmitMode, endpoint_address};
pub use observer::Observer;
pub use replicas::Replicas;
pub use start_error::{OfflineLogDir, StartError};
pub use topic_table::{Topic, TopicRef, TopicTable};
