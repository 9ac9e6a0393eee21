//! Finds the stream that stores a subject.

use std::sync::Arc;

use broker::TopicId;
use broker::streams::Streams;
use names::FilterTrie;
use streams::StreamConfig;
use subjects::NatsSyntax;

/// The streams of the cluster, by their subjects.
#[derive(Default)]
pub(crate) struct StreamRoutes {
    declared: Streams,
    by_subject: FilterTrie<Arc<StreamRoute>, NatsSyntax>,
}

/// What a publisher's node needs to know of a stream.
pub(crate) struct StreamRoute {
    pub name: Arc<str>,
    pub topic: TopicId,
    /// Whether publishers get an answer.
    pub acknowledges: bool,
}

impl StreamRoutes {
    /// Applies the differences to the streams of newer metadata.
    pub fn follow(&mut self, streams: &Streams) {
        let old = std::mem::replace(&mut self.declared, streams.clone());
        // A subject may have moved between two streams, so all removals come first.
        let changed = Vec::from_iter(streams.changed_keys(&old));
        for stream in changed.iter().filter_map(|name| old.get(*name)) {
            for subject in &stream.subjects {
                self.by_subject.update(subject, Option::take);
            }
        }

        for name in changed {
            let Some(stream) = streams.get(name) else {
                continue;
            };
            let route = Arc::new(StreamRoute {
                name: name.clone(),
                topic: stream.topic,
                acknowledges: !StreamConfig::from_json(&stream.config)
                    .is_ok_and(|config| config.no_ack),
            });
            for subject in &stream.subjects {
                self.by_subject
                    .update(subject, |slot| slot.replace(route.clone()));
            }
        }
    }

    pub fn find(&self, subject: &str) -> Option<&Arc<StreamRoute>> {
        if self.declared.is_empty() {
            return None;
        }
        let mut found = None;
        self.by_subject
            .for_each_match(subject, &mut |route| found = Some(route));
        found
    }
}
