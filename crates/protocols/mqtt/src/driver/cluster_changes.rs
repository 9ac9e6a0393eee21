//! Tells the shared subscriptions of this node when the metadata, the settings or the ACLs have
//! changed. One task looks for all of them, so an idle subscription needs no timer.

use std::sync::Arc;

use env::clock::sleep;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::client::ShardClient;
use crate::limits::MAINTENANCE_PERIOD;

/// The channel of the task that looks for changes. That task runs while it has receivers.
#[derive(Default)]
pub(crate) struct ClusterChanges(Arc<Mutex<Option<watch::Sender<()>>>>);

impl ClusterChanges {
    /// A receiver that is signalled after each later change.
    pub(crate) fn subscribe(&self, shard_client: &Arc<ShardClient>) -> watch::Receiver<()> {
        let mut sender = self.0.lock();
        if let Some(sender) = &*sender {
            return sender.subscribe();
        }

        let client = shard_client.clone();
        let shared_sender = self.0.clone();
        // These are read before the task starts, so that it misses no change in between.
        let mut version = client.node().image().version();
        let mut config = client.node().config();
        let mut policy = client.guard.policy();
        shard_client.spawn(async move {
            loop {
                sleep(MAINTENANCE_PERIOD).await;
                let old_version = std::mem::replace(&mut version, client.node().image().version());
                let old_config = std::mem::replace(&mut config, client.node().config());
                let old_policy = std::mem::replace(&mut policy, client.guard.policy());
                let is_unchanged = version == old_version
                    && Arc::ptr_eq(&config, &old_config)
                    && Arc::ptr_eq(&policy, &old_policy);

                let mut sender = shared_sender.lock();
                sender.take_if(|sender| sender.is_closed());
                match &*sender {
                    None => return,
                    Some(_) if is_unchanged => {}
                    Some(sender) => sender.send_replace(()),
                }
            }
        });
        sender.insert(watch::Sender::new(())).subscribe()
    }
}
