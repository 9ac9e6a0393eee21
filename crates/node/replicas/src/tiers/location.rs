//! Pauses the cluster's deletions when a data directory runs in another place than before.
//!
//! A clone of a disk has all that its original has, except its place: its address, its path and `remote.storage.owner.id`. Only a person
//! can tell whether a directory was moved or copied, and says so with `walser cluster adopt`.

use metadata::{ConfigResource, Image, LOCATION_SETTING, Operation, Outcome};

use super::Tiers;

impl Tiers {
    /// Whether the metadata has this node's present place. Until then, the node deletes no object.
    pub(super) fn is_location_recorded(&self, image: &Image) -> bool {
        self.recorded_location(image).is_some_and(|it| Some(it) == self.location(image).as_ref())
    }

    /// Records this node's place, and pauses the deletions in the same step if its directory had another one. A failure is repeated in
    /// the next round.
    pub(super) async fn record_location(&self) {
        let node = self.node();
        let image = node.image();
        let Some(location) = self.location(&image).filter(|_| !self.is_location_recorded(&image))
        else {
            return;
        };

        // A new directory has no original.
        let has_moved = image.bucket_folder().is_some()
            && self
                .recorded_location(&image)
                .is_some_and(|it| directory_of(it) == directory_of(&location));
        let recorded = node.submit(Operation::record_location(node.id, location, has_moved)).await;
        if has_moved && matches!(recorded, Ok(Outcome::ConfigsAltered(_))) {
            tracing::warn!(
                "this data directory has run in another place, so the cluster deletes no objects. If it is no clone, run 'walser cluster adopt'"
            );
        }
    }

    /// The id of this node's first directory, a colon, and a checksum of its place.
    fn location(&self, image: &Image) -> Option<String> {
        let node = self.node();
        let config = node.config();
        let home = image.directories(node.id).first()?;
        let endpoints = &image.broker(node.id)?.endpoints;
        let for_nodes = endpoints.iter().find(|endpoint| endpoint.name == config.node_listener);
        let host = for_nodes.or(endpoints.first()).map_or("", |endpoint| &endpoint.host);

        let path = std::path::absolute(&home.path).ok()?;
        let place = format!("{host} {} {}", path.display(), config.remote.owner_id);
        Some(format!(
            "{}:{:08x}",
            home.id.simple(),
            records::crc::crc32c_parts(&[place.as_bytes()])
        ))
    }

    fn recorded_location<'a>(&self, image: &'a Image) -> Option<&'a String> {
        image.config(&ConfigResource::Broker(self.node().id))?.get(LOCATION_SETTING)
    }
}

fn directory_of(location: &str) -> Option<&str> {
    location.split(':').next()
}
