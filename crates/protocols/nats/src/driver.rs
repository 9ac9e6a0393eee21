//! What every node runs for subjects, with a node's permissions, also if it has no listener.
//!
//! The router of a node knows the interests of all nodes, so a message takes at most one hop. A
//! declaration turns the messages of a pattern into calls of actors, requests of a timed service,
//! or records of a topic.

pub(crate) mod append_queue;
pub(crate) mod calls;
pub(crate) mod clients;
pub(crate) mod discovery;
pub(crate) mod feeds;
pub(crate) mod group_feeds;
pub(crate) mod group_progress;
pub(crate) mod inboxes;
pub(crate) mod inspect;
pub(crate) mod jetstream;
pub(crate) mod mesh;
pub(crate) mod node_requests;
pub(crate) mod reserved;
pub(crate) mod router;
pub(crate) mod routing;
pub(crate) mod shards;
pub(crate) mod signal;
pub(crate) mod sink;
pub(crate) mod state;
pub(crate) mod subscribing;
pub(crate) mod table;
pub(crate) mod timers;
pub(crate) mod worker_timeouts;
