//! Runs the two tasks of each mirror for as long as it exists. Without a mirror, it only looks at each version of the metadata.

use std::collections::HashMap;
use std::sync::Arc;

use env::JoinSet;

use crate::mirrors::Mirrors;
use crate::{copying, following};

/// Starts a copying task and a following task for each mirror in the metadata, and aborts them when the mirror is deleted.
pub(crate) async fn run(mirrors: Arc<Mirrors>) {
    let mut applied = mirrors.node().applied.subscribe();
    let mut running = HashMap::new();
    loop {
        let image = mirrors.node().image();
        // A mirror can be deleted and created again between two looks.
        let wanted =
            Vec::from_iter(image.mirrors().map(|(name, it)| (name.to_owned(), it.source.clone())));
        running.retain(|key, _| wanted.contains(key));
        mirrors.problems.lock().retain(|(name, _), _| image.mirror(name).is_some());

        for key in wanted {
            running.entry(key).or_insert_with_key(|(name, _)| {
                let mut tasks = JoinSet::supervised(&mirrors.node().env.supervisor);
                tasks.spawn(copying::run(mirrors.clone(), name.clone()));
                tasks.spawn(following::run(mirrors.clone(), name.clone()));
                tasks
            });
        }

        if applied.changed().await.is_err() {
            return;
        }
    }
}
