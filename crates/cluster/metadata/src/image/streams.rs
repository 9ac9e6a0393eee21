//! The streams of JetStream in the image.

use crate::image::Image;
use crate::streams::Streams;

impl Image {
    /// All streams.
    #[must_use]
    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    /// The name of a stream other than `except` whose subjects overlap a filter.
    #[must_use]
    pub fn stream_overlapping(&self, filter: &str, except: &str) -> Option<&str> {
        let overlaps = |subject: &String| subjects::overlap(subject, filter);
        self.streams
            .iter()
            .find(|(name, stream)| ***name != *except && stream.subjects.iter().any(overlaps))
            .map(|(name, _)| &**name)
    }
}
