//! Wakes a push consumer when the subscribers of its subject change.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::hosted::HostedStream;

/// The push consumers of this node's streams, by their subjects.
#[derive(Default)]
pub(crate) struct SubjectWatchers(Mutex<HashMap<Arc<str>, Vec<Watcher>>>);

/// A stream, and the name of its consumer.
type Watcher = (Weak<HostedStream>, Arc<str>);

impl SubjectWatchers {
    /// A subscription with this filter has begun or ended. It is called under the table's lock.
    pub fn on_interest_changed(&self, filter: &str) {
        for (hosted, consumer) in self.0.lock().get(filter).into_iter().flatten() {
            if let Some(hosted) = hosted.upgrade() {
                wake(&hosted, consumer.clone());
            }
        }
    }

    pub(super) fn watch(&self, subject: Arc<str>, hosted: &Arc<HostedStream>, consumer: Arc<str>) {
        let watcher = (Arc::downgrade(hosted), consumer.clone());
        self.0.lock().entry(subject).or_default().push(watcher);
        // A subscription may have begun since the consumer has looked.
        wake(hosted, consumer);
    }

    pub(super) fn unwatch(&self, subject: &str, hosted: &Arc<HostedStream>, consumer: &str) {
        let mut all = self.0.lock();
        let Some(watchers) = all.get_mut(subject) else {
            return;
        };
        watchers
            .retain(|(stream, name)| stream.as_ptr() != Arc::as_ptr(hosted) || **name != *consumer);
        if watchers.is_empty() {
            all.remove(subject);
        }
    }
}

fn wake(hosted: &HostedStream, consumer: Arc<str>) {
    hosted.rebound_consumers.lock().push(consumer);
    hosted.has_work.notify_one();
}
