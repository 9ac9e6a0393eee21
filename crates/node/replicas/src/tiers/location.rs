//! Pauses the cluster's deletions when a data directory runs in another location than before.
//!
//! A clone of a disk has all that its original has, except its location: its address, its path and
//! `remote.storage.owner.id`. Only a person can tell whether a directory was moved or copied, and
//! says so with `walser cluster adopt`.

use metadata::{ConfigResource, Image, LOCATION_SETTING, Operation, Outcome};

use super::Tiers;

impl Tiers {
    /// Whether the metadata has this node's present host and path. Until then, the node deletes no
    /// object in the bucket.
    pub(super) fn is_location_recorded(&self, image: &Image) -> bool {
        self.recorded_location(image)
            .is_some_and(|recorded| Some(recorded) == self.current_location(image).as_ref())
    }

    /// Records this node's location (a checksum of its host, path and owner id) in the metadata,
    /// unless it is there already. If the same data directory had another one, it may be a clone,
    /// so the same step pauses the cluster's deletions in the bucket. A failure is left to the next
    /// call.
    pub(super) async fn record_location(&self) {
        let node = self.node();
        let image = node.image();
        let Some(location) = self
            .current_location(&image)
            .filter(|_| !self.is_location_recorded(&image))
        else {
            return;
        };

        // A directory with a new id is no clone of anything.
        let has_moved = image.bucket_prefix().is_some()
            && self
                .recorded_location(&image)
                .is_some_and(|recorded| directory_id_of(recorded) == directory_id_of(&location));
        let result = node
            .submit(Operation::record_location(node.id, location, has_moved))
            .await;
        if has_moved && matches!(result, Ok(Outcome::ConfigsAltered(_))) {
            tracing::warn!(
                "this data directory has run in another place, so the cluster deletes no objects. If it is no clone, run 'walser cluster adopt'"
            );
        }
    }

    /// Describes where this node's data directory runs, to recognize a clone of it: the id of its
    /// first log directory, a colon, and a checksum of its host, path and
    /// `remote.storage.owner.id`. `None` until the node is registered.
    fn current_location(&self, image: &Image) -> Option<String> {
        let node = self.node();
        let config = node.config();
        let first_dir = image.directories(node.id).first()?;
        let endpoints = &image.broker(node.id)?.endpoints;
        let inter_broker_endpoint = endpoints
            .iter()
            .find(|endpoint| endpoint.name == config.node_listener);
        let host = inter_broker_endpoint
            .or(endpoints.first())
            .map_or("", |endpoint| &endpoint.host);

        let path = std::path::absolute(&first_dir.path).ok()?;
        let description = format!("{host} {} {}", path.display(), config.remote.owner_id);
        Some(format!(
            "{}:{:08x}",
            first_dir.id.simple(),
            records::crc::crc32c_parts(&[description.as_bytes()])
        ))
    }

    fn recorded_location<'a>(&self, image: &'a Image) -> Option<&'a String> {
        image
            .config(&ConfigResource::Broker(self.node().id))?
            .get(LOCATION_SETTING)
    }
}

fn directory_id_of(location: &str) -> Option<&str> {
    location.split(':').next()
}
