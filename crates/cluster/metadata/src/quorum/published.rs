//! The newest image, and the ordered stream of changes to it.
//!
//! Reading the image is one atomic load. Changes are passed to observers under one lock, in log
//! order, before the operation that caused them returns.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::delta::Delta;
use crate::image::Image;

/// A change from one image to the next.
#[derive(Clone, Debug)]
pub struct Change {
    /// The image after the change.
    pub image: Arc<Image>,
    /// The difference to the previous image; empty if only the version changed.
    pub delta: Arc<Delta>,
}

/// Reacts to changes synchronously.
pub trait Observer: Send + Sync + 'static {
    /// Called for every change, in order, before the operation that caused it returns. So whatever
    /// this method does is complete when [`crate::Quorum::submit`] returns. All other operations
    /// wait for it: it must not block or submit operations.
    fn changed(&self, change: &Change);
}

/// A stream of all changes since it was created, in order. Changes that have not been read are
/// buffered in memory without limit.
#[derive(Debug)]
pub struct Watch {
    image: Arc<Image>,
    changes: mpsc::UnboundedReceiver<Change>,
}

impl Watch {
    /// The image that the next change applies to.
    #[must_use]
    pub fn image(&self) -> &Arc<Image> {
        &self.image
    }

    /// Waits for the next change. Returns `None` after the quorum has stopped.
    pub async fn next(&mut self) -> Option<Change> {
        let change = self.changes.recv().await?;
        self.image = change.image.clone();
        Some(change)
    }
}

/// The newest image, and the observers of its changes.
#[derive(Default)]
pub(crate) struct PublishedImage {
    image: ArcSwap<Image>,
    observers: Mutex<Observers>,
    /// The version that all observers have seen.
    observed_version: watch::Sender<u64>,
}

#[derive(Default)]
struct Observers {
    synchronous: Vec<Arc<dyn Observer>>,
    watches: Vec<mpsc::UnboundedSender<Change>>,
}

impl fmt::Debug for PublishedImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Published")
            .field("version", &self.image().version())
            .finish_non_exhaustive()
    }
}

impl PublishedImage {
    pub(crate) fn new(image: Arc<Image>) -> PublishedImage {
        let seen = watch::Sender::new(image.version());
        PublishedImage {
            image: ArcSwap::new(image),
            observers: Mutex::default(),
            observed_version: seen,
        }
    }

    pub(crate) fn image(&self) -> Arc<Image> {
        self.image.load_full()
    }

    /// Makes the new image current and passes the change to all observers, under one lock so that
    /// they see changes in order.
    pub(crate) fn publish(&self, change: &Change) {
        let mut observers = self.observers.lock();
        self.image.store(change.image.clone());
        for observer in &observers.synchronous {
            observer.changed(change);
        }
        observers
            .watches
            .retain(|watch| watch.send(change.clone()).is_ok());
        self.observed_version.send_replace(change.image.version());
    }

    /// Returns when all observers have seen this version.
    pub(crate) async fn wait_for_version(&self, version: u64) {
        let _ = self
            .observed_version
            .subscribe()
            .wait_for(|observed| *observed >= version)
            .await;
    }

    /// Registers an observer and returns the image that its first change applies to.
    pub(crate) fn observe(&self, observer: Arc<dyn Observer>) -> Arc<Image> {
        let mut observers = self.observers.lock();
        observers.synchronous.push(observer);
        self.image()
    }

    pub(crate) fn watch(&self) -> Watch {
        let (sender, changes) = mpsc::unbounded_channel();
        let mut observers = self.observers.lock();
        observers.watches.push(sender);
        Watch {
            image: self.image(),
            changes,
        }
    }

    /// Drops all observers, which ends all watches.
    pub(crate) fn close(&self) {
        *self.observers.lock() = Observers::default();
    }
}
