//! Runs the two tasks of each mirror for as long as it exists. Without a mirror, it only looks at
//! each version of the metadata.

use std::collections::HashMap;
use std::sync::Arc;

use env::JoinSet;

use crate::mirrors::MirrorService;
use crate::{copying, following};

/// Runs two tasks for each mirror in the metadata, and aborts them when the mirror is deleted: one
/// copies records, and the other syncs topics, groups, ACLs and schemas.
pub(crate) async fn run_mirrors(mirrors: Arc<MirrorService>) {
    let mut metadata_updates = mirrors.node().applied_version.subscribe();
    let mut running = HashMap::new();
    loop {
        let image = mirrors.node().image();
        // The source is part of the key, as a mirror can be deleted and created again between two
        // metadata images.
        let desired = Vec::from_iter(
            image
                .mirrors()
                .map(|(name, mirror)| (name.to_owned(), mirror.source.clone())),
        );
        running.retain(|key, _| desired.contains(key));
        mirrors
            .problems
            .lock()
            .retain(|(name, _), _| image.mirror(name).is_some());

        for key in desired {
            running.entry(key).or_insert_with_key(|(name, _)| {
                let mut tasks = JoinSet::supervised(&mirrors.node().env.supervisor);
                tasks.spawn(copying::run_copy_loop(mirrors.clone(), name.clone()));
                tasks.spawn(following::run_sync_loops(mirrors.clone(), name.clone()));
                tasks
            });
        }

        if metadata_updates.changed().await.is_err() {
            return;
        }
    }
}
