//! Runs the streams of JetStream whose partitions this node leads, and reaches those of other nodes.
//!
//! The crate `streams` decides. A [`HostedStream`] holds one such machine under a lock. Requests
//! change it in their own tasks, and one task for each stream loads it, sends its deliveries and
//! stores its checkpoints.
//!
//! Lock order: a hosted stream, and then the router's table or the stream's partition.

mod access;
mod checkpoint_store;
mod checkpoints;
mod consuming;
mod deliveries;
mod get_cache;
mod hosted;
mod hosting;
pub(crate) mod inspection;
pub(crate) mod keys;
mod loading;
mod offsets;
mod prefetch;
pub(crate) mod publishing;
pub(crate) mod requests;
pub(crate) mod routes;
pub(crate) mod state;
mod stopping;
mod watchers;
