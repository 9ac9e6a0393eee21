//! The records of one operation so far, and the image that results from them.

use super::changes::DecisionContext;
use super::defaults::ControllerDefaults;
use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::record::MetadataRecord;

/// The records of all items of an operation so far, and the working image. The records are replayed
/// on that image only when the next item needs it. So the last item, often the only one, is not
/// replayed here.
pub(super) struct PendingChanges {
    pub(super) image: Image,
    pub(super) defaults: ControllerDefaults,
    pub(super) records: Vec<MetadataRecord>,
    /// How many of the records the image contains.
    pub(super) replayed_count: usize,
}

impl PendingChanges {
    /// Adds records to the operation's result.
    pub(super) fn append(&mut self, records: Vec<MetadataRecord>) {
        if self.records.is_empty() {
            self.records = records;
        } else {
            self.records.extend(records);
        }
    }

    /// The working image, after replaying the records that it does not contain yet.
    pub(super) fn image(&mut self) -> &Image {
        self.image
            .apply_in_place(self.records.get(self.replayed_count..).unwrap_or_default());
        self.replayed_count = self.records.len();
        &self.image
    }

    pub(super) fn context(&mut self) -> DecisionContext<'_> {
        self.image();
        DecisionContext {
            image: &self.image,
            defaults: &self.defaults,
        }
    }

    /// Decides each item against the image that the previous items left.
    pub(super) fn decide_each<T, D, E>(
        &mut self,
        items: &[T],
        mut decide: impl FnMut(&Image, &T) -> Result<(Vec<MetadataRecord>, D), E>,
    ) -> Vec<Result<D, E>> {
        self.decide_each_in_context(items, |view, item| decide(view.image, item))
    }

    /// Decides each item of an operation against the image that the previous items left, and
    /// appends the records of those that succeed. Returns one result for each item.
    pub(super) fn decide_each_in_context<T, D, E>(
        &mut self,
        items: &[T],
        mut decide: impl FnMut(DecisionContext<'_>, &T) -> Result<(Vec<MetadataRecord>, D), E>,
    ) -> Vec<Result<D, E>> {
        let results = items.iter().map(|item| {
            let (records, value) = decide(self.context(), item)?;
            self.append(records);
            Ok(value)
        });
        results.collect()
    }

    /// Appends the records of a successful decision, and returns its result.
    pub(super) fn append_decision<D>(
        &mut self,
        decision: Result<(Vec<MetadataRecord>, D), ControllerError>,
    ) -> Result<D, ControllerError> {
        let (records, value) = decision?;
        self.append(records);
        Ok(value)
    }
}
