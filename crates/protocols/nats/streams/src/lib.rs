//! One stream of JetStream with its consumers, as a state machine without I/O.
//!
//! The leader of the stream's partition runs a [`Stream`]. It *stages* each message that it appends,
//! and *commits* it once the replicas have it. Readers see only committed messages. The stream holds
//! an index of them, and no payloads. A [`Checkpoint`] stores what the log does not say: the
//! consumers, and which messages are left. docs/design/jetstream.md has the reasons.

mod checkpoint;
mod config;
mod consumer;
mod consumer_table;
mod creator;
mod endpoint;
pub mod errors;
mod filters;
mod index;
pub mod json;
pub mod limits;
mod message_ids;
mod output;
mod publication;
mod sequence;
mod stream;
#[cfg(test)]
mod tests;
mod time;

pub use checkpoint::{Change, Checkpoint, Urgency};
pub use config::consumer::ConsumerConfig;
pub use config::stream::{Compression, Storage, StreamConfig};
pub use consumer::inspection::{
    ConsumerBacklog, ConsumerPosition, ConsumerSummary, MessageState, MessageStatus,
};
pub use creator::Creator;
pub use endpoint::{ConsumerOperation, Endpoint, StreamOperation};
pub use errors::ApiError;
pub use output::{Audience, Output, Readiness, Resources, status};
pub use publication::Publication;
pub use sequence::Sequence;
pub use stream::admission::Refusal;
pub use stream::consuming::LEADERSHIP_CHANGE;
pub use stream::finding::{FoundMessage, GetRequest};
pub use stream::management::{Caller, RequestContext};
pub use stream::replay::Replay;
pub use stream::state::Stream;
pub use time::{Now, format_time};
