//! What the streams of a node do when it stops in an orderly way.

use std::sync::Arc;
use std::time::Duration;

use env::clock::timeout;

use super::hosted::HostedStream;
use crate::driver::router::SubjectRouter;

/// How long a stop waits for the last checkpoints.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl SubjectRouter {
    fn hosted_streams(&self) -> Vec<Arc<HostedStream>> {
        Vec::from_iter(self.jetstream.hosted.read().values().cloned())
    }

    /// Ends the waiting pulls. Only the last node may do that, because a client that stays
    /// connected does not pull again after this status.
    pub(crate) fn announce_shutdown_to_readers(self: &Arc<Self>) {
        for hosted in self.hosted_streams() {
            let statuses = hosted.update(|state, _| state.stream.announce_shutdown());
            self.send_last_outputs(&hosted, statuses.unwrap_or_default());
        }
    }

    /// Stores the progress of all consumers, so that a restart repeats no acknowledged message.
    pub(crate) async fn flush_consumer_progress(&self) {
        let awaited = Vec::from_iter(self.hosted_streams().into_iter().filter_map(|hosted| {
            let revision = hosted.update(|state, _| state.stream.flush_progress());
            Some((hosted, revision.ok()?))
        }));
        let all_stored = async {
            for (hosted, revision) in awaited {
                // Its next leader repeats the deliveries if this fails.
                let _ = hosted.wait_until_stored(revision).await;
            }
        };
        timeout(FLUSH_TIMEOUT, all_stored).await;
    }
}
