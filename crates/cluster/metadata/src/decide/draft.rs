//! The records of one operation so far, and the image that results from them.

use super::changes::View;
use super::defaults::Defaults;
use crate::image::Image;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;

/// The records of all items of an operation so far, and the working image. The records are replayed on that image only when the
/// next item needs it. So the last item, often the only one, is not replayed here.
pub(super) struct Draft {
    pub(super) image: Image,
    pub(super) defaults: Defaults,
    pub(super) records: Vec<MetadataRecord>,
    /// How many of the records the image contains.
    pub(super) replayed: usize,
}

impl Draft {
    pub(super) fn write(&mut self, records: Vec<MetadataRecord>) {
        if self.records.is_empty() {
            self.records = records;
        } else {
            self.records.extend(records);
        }
    }

    /// The working image, after replaying the records that it does not contain yet.
    pub(super) fn image(&mut self) -> &Image {
        self.image.extend(self.records.get(self.replayed..).unwrap_or_default());
        self.replayed = self.records.len();
        &self.image
    }

    pub(super) fn view(&mut self) -> View<'_> {
        self.image();
        View { image: &self.image, defaults: &self.defaults }
    }

    /// Decides each item against the image that the previous items left.
    pub(super) fn each<T, D, E>(
        &mut self,
        items: &[T],
        mut decide: impl FnMut(&Image, &T) -> Result<(Vec<MetadataRecord>, D), E>,
    ) -> Vec<Result<D, E>> {
        self.each_in_view(items, |view, item| decide(view.image, item))
    }

    /// Like [`Draft::each`], for decisions that read settings.
    pub(super) fn each_in_view<T, D, E>(
        &mut self,
        items: &[T],
        mut decide: impl FnMut(View<'_>, &T) -> Result<(Vec<MetadataRecord>, D), E>,
    ) -> Vec<Result<D, E>> {
        let results = items.iter().map(|item| {
            let (records, done) = decide(self.view(), item)?;
            self.write(records);
            Ok(done)
        });
        results.collect()
    }

    /// Adds the records of a successful decision to the draft, and returns its result.
    pub(super) fn one<D>(
        &mut self,
        decision: Result<(Vec<MetadataRecord>, D), Refusal>,
    ) -> Result<D, Refusal> {
        let (records, done) = decision?;
        self.write(records);
        Ok(done)
    }
}
