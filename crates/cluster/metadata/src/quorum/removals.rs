//! Notes when a node was removed while it ran. [`super::announce_settings`] says why.

use std::sync::Arc;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;

use super::published::{Change, Observer, PublishedImage};
use crate::ids::NodeId;
use crate::image::Image;

pub(super) struct Removals {
    env: Env,
    /// The nodes that were alive in the last image.
    live: Mutex<Vec<NodeId>>,
    /// On the monotonic clock.
    last_at: Mutex<Option<Duration>>,
}

impl Removals {
    pub(super) fn observe(env: &Env, published: &PublishedImage) -> Arc<Removals> {
        let live = Mutex::new(live_nodes(&published.image()));
        let removals = Arc::new(Removals {
            env: env.clone(),
            live,
            last_at: Mutex::default(),
        });
        published.observe(removals.clone());
        removals
    }

    /// The time since the last removal of a live node.
    pub(super) fn elapsed(&self) -> Option<Duration> {
        self.last_at
            .lock()
            .map(|removed_at| self.env.clock.monotonic().saturating_sub(removed_at))
    }
}

impl Observer for Removals {
    fn changed(&self, change: &Change) {
        let before = std::mem::replace(&mut *self.live.lock(), live_nodes(&change.image));
        if before
            .iter()
            .any(|node| change.image.broker(*node).is_none())
        {
            *self.last_at.lock() = Some(self.env.clock.monotonic());
        }
    }
}

fn live_nodes(image: &Image) -> Vec<NodeId> {
    image
        .brokers()
        .filter(|broker| !broker.fenced)
        .map(|broker| broker.id)
        .collect()
}
