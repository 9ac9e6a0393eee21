//! The one check of the cluster's version: whether all nodes can read a record.

use crate::image::Image;
use crate::level::Level;
use crate::record::MetadataRecord;

impl MetadataRecord {
    /// The lowest level at which this record may be written. A new kind gets its own arm.
    fn required_level(&self) -> Option<Level> {
        match self {
            // These found a cluster or raise its level, so no level comes before them.
            MetadataRecord::ClusterId { .. } | MetadataRecord::Level(_) => None,
            _ => Some(Level::OLDEST),
        }
    }
}

impl Image {
    /// The cluster's version.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
            .unwrap_or_else(|| crate::legacy::unrecorded_level(self))
    }

    /// The metadata version level that `records` need, if the cluster is below it and they do not
    /// raise it. `None` means that all nodes can read them.
    pub(crate) fn missing_level(&self, records: &[MetadataRecord]) -> Option<Level> {
        let new_levels = records.iter().filter_map(|record| match record {
            MetadataRecord::Level(level) => Some(*level),
            _ => None,
        });
        let effective_level = new_levels.fold(self.level(), Level::max);
        records
            .iter()
            .filter_map(MetadataRecord::required_level)
            .max()
            .filter(|required| *required > effective_level)
    }
}
