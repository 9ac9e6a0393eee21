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
mod hosted;
mod hosting;
mod inspection;
mod loading;
pub(crate) mod publishing;
pub(crate) mod requests;
pub(crate) mod routes;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use broker::coordinator::Coordinator;
use broker::{Node, TopicId};
use parking_lot::{Mutex, RwLock};
use records::{Offset, ProducerEpoch, ProducerId};
use streams::Sequence;

use self::checkpoint_store::CheckpointStore;
use self::consuming::ForwardedPulls;
use self::deliveries::SubjectWatchers;
use self::hosted::HostedStream;
use super::router::SubjectRouter;

/// What a node keeps for JetStream.
pub(crate) struct JetStream {
    hosted: RwLock<HashMap<TopicId, Arc<HostedStream>>>,
    /// The memory of all their indexes.
    index_bytes: Arc<AtomicUsize>,
    checkpoint_store: Arc<Coordinator<CheckpointStore>>,
    pub watchers: SubjectWatchers,
    forwarded_pulls: Mutex<HashMap<TopicId, ForwardedPulls>>,
    /// The producer ids that no publish uses now, each with its last epoch.
    idle_producers: Mutex<Vec<(ProducerId, ProducerEpoch)>>,
}

impl JetStream {
    pub fn new(node: &Arc<Node>) -> JetStream {
        JetStream {
            hosted: RwLock::default(),
            index_bytes: Arc::default(),
            checkpoint_store: Arc::new(CheckpointStore::coordinator(node)),
            watchers: SubjectWatchers::default(),
            forwarded_pulls: Mutex::default(),
            idle_producers: Mutex::default(),
        }
    }
}

impl SubjectRouter {
    /// Serves the requests of all nodes, and follows the streams that this one leads.
    pub(crate) fn start_jetstream(self: &Arc<SubjectRouter>) {
        let internal_client = self.internal_client();
        let link = &internal_client.router;
        link.serve(self, SubjectRouter::serve_checkpoint_access);
        link.serve(self, SubjectRouter::serve_publish);
        link.serve(self, SubjectRouter::serve_get);
        link.serve(self, SubjectRouter::serve_management);
        link.serve(self, SubjectRouter::serve_usage);
        internal_client.run_coordinator(&self.jetstream.checkpoint_store);
        internal_client.spawn(self.clone().follow_streams());
    }
}

fn sequence_of(offset: Offset) -> Sequence {
    offset.0.unsigned_abs() + 1
}

fn offset_of(sequence: Sequence) -> Offset {
    Offset(sequence.cast_signed() - 1)
}
