//! Starts a stream when this node begins to lead its partition, and ends it with that leadership.

use std::sync::{Arc, Weak};

use broker::{StreamOwner, TopicId, TopicRef};
use env::clock::sleep;
use gateway::Result;
use gateway::limits::RETRY_BACKOFF;

use super::hosted::{HostedStream, not_hosted};
use crate::driver::router::SubjectRouter;

impl SubjectRouter {
    /// Serves the requests of all nodes, and follows the streams that this one leads.
    pub(crate) fn start_jetstream(self: &Arc<SubjectRouter>) {
        let internal_client = self.internal_client();
        let link = &internal_client.router;
        link.serve(self, SubjectRouter::serve_checkpoint_access);
        link.serve(self, SubjectRouter::serve_publish);
        link.serve(self, SubjectRouter::serve_get);
        link.serve(self, SubjectRouter::serve_last_messages);
        link.serve(self, SubjectRouter::serve_management);
        link.serve(self, SubjectRouter::serve_usage);
        internal_client.run_coordinator(&self.jetstream.checkpoint_store);
        internal_client.spawn(self.clone().follow_streams());
    }

    /// Follows the metadata for as long as the node runs.
    async fn follow_streams(self: Arc<SubjectRouter>) {
        let mut applied = self.node().applied_version.subscribe();
        let mut known = broker::streams::Streams::default();
        loop {
            let image = self.node().image();
            let streams = image.streams();
            let is_deleted = |name| {
                known
                    .get(name)
                    .is_some_and(|old| image.topic_by_id(old.topic).is_none())
            };
            if streams.changed_keys(&known).any(is_deleted) {
                self.forget_deleted_checkpoints();
            }
            for stream in streams.values() {
                self.host_stream(stream.topic);
            }
            let changed = streams
                .changed_keys(&known)
                .filter_map(|name| streams.get(name));
            for hosted in changed.filter_map(|stream| self.host_stream(stream.topic)) {
                hosted.follow_declaration();
            }
            for hosted in self
                .jetstream
                .hosted
                .read()
                .values()
                .filter(|hosted| !hosted.is_current())
            {
                hosted.retire();
            }
            self.recall_forwarded_pulls(&image);

            known = streams.clone();
            drop(image);
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// The stream of a topic, if this node leads it. It may be loading.
    pub(super) fn host_stream(
        self: &Arc<SubjectRouter>,
        topic: TopicId,
    ) -> Option<Arc<HostedStream>> {
        let hosted = &self.jetstream.hosted;
        if let Some(stream) = hosted
            .read()
            .get(&topic)
            .filter(|stream| stream.is_current())
        {
            return Some(stream.clone());
        }
        let replicas = &self.internal_client.replicas;
        let partition = replicas
            .topic(TopicRef::Id(topic))
            .ok()?
            .leader_partition(0)
            .ok()?;
        let stream = HostedStream::new(
            replicas.node.clone(),
            partition,
            self.jetstream.memory.clone(),
        );
        if !stream.partition.is_stream() || !stream.is_current() {
            return None;
        }

        let mut hosted = hosted.write();
        // Another task may have started it between the two locks.
        if let Some(started) = hosted.get(&topic).filter(|started| started.is_current()) {
            return Some(started.clone());
        }
        let stream = Arc::new(stream);
        if let Some(previous) = hosted.insert(topic, stream.clone()) {
            previous.retire();
        }
        drop(hosted);
        self.spawn_stream(stream.clone());
        Some(stream)
    }

    /// The stream of a topic, once this node has loaded it.
    pub(super) async fn loaded_stream(
        self: &Arc<SubjectRouter>,
        topic: TopicId,
    ) -> Result<Arc<HostedStream>> {
        let hosted = self.host_stream(topic).ok_or_else(not_hosted)?;
        hosted.wait_until_stored(0).await?;
        Ok(hosted)
    }

    fn spawn_stream(self: &Arc<SubjectRouter>, hosted: Arc<HostedStream>) {
        let router = self.clone();
        self.internal_client.spawn(async move {
            let mut progress = hosted.progress.subscribe();
            let has_ended = async { drop(progress.wait_for(|progress| progress.has_ended).await) };
            tokio::select! {
                biased;
                () = has_ended => {}
                () = router.run_stream(&hosted) => {}
            }
            router.close_stream(&hosted);

            // The checkpoints may have fenced it although this node still leads.
            if hosted.is_current() {
                sleep(RETRY_BACKOFF).await;
                router.host_stream(hosted.topic());
            }
        });
    }

    /// Loads a stream and serves it. Returns if another node has taken over.
    async fn run_stream(self: &Arc<SubjectRouter>, hosted: &Arc<HostedStream>) {
        // Deliveries need the subscribers of the other nodes.
        self.wait_for_remote_interests().await;
        let loaded = Box::pin(self.load_stream(hosted)).await;
        let deferred = hosted.open(loaded.stream, loaded.declaration);
        let owner: Weak<HostedStream> = Arc::downgrade(hosted);
        let owner: Weak<dyn StreamOwner> = owner;
        hosted.partition.set_stream_owner(hosted.epoch, owner);
        for (identity, message) in deferred {
            self.consume_at(hosted, &identity, message.view());
        }

        // Each fails only once the stream has ended.
        tokio::select! {
            biased;
            _ = self.run_checkpoints(hosted, loaded.load_id) => {}
            _ = self.run_deliveries(hosted) => {}
        }
    }

    fn close_stream(self: &Arc<SubjectRouter>, hosted: &Arc<HostedStream>) {
        let (stream, deferred) = hosted.close();
        {
            let mut all = self.jetstream.hosted.write();
            if all
                .get(&hosted.topic())
                .is_some_and(|listed| Arc::ptr_eq(listed, hosted))
            {
                all.remove(&hosted.topic());
            }
        }

        for (_, message) in deferred {
            self.turn_away(message.view());
        }
        let is_deleted = hosted.declaration().is_none();
        self.send_last_outputs(
            hosted,
            stream
                .map(|stream| stream.close(is_deleted))
                .unwrap_or_default(),
        );
    }
}
