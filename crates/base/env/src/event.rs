//! Wakes a task from a thread outside the runtime, at the cost of one wake-up.
//!
//! A waker costs two: tokio wakes an idle worker, and that one wakes another in case there is more
//! work. It does not do that for a descriptor that becomes readable.

use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use crate::net::network::Net;
use crate::os;

/// A notification for one task. If the task is not waiting, the notification is stored for its next
/// wait.
#[derive(Debug)]
pub struct Event {
    /// `None` in a simulation, and on a system without `eventfd`.
    descriptor: Option<AsyncFd<OwnedFd>>,
    fallback: Notify,
}

impl Event {
    /// Creates a notification that a thread outside the runtime can send to a task. It uses an
    /// `eventfd` where there is one, and tokio's `Notify` elsewhere and in a simulation.
    ///
    /// Call this within the runtime of the task that will wait for it.
    #[must_use]
    #[expect(
        deprecated,
        reason = "it is sound for an `OwnedFd`, and its successor needs `unsafe`"
    )]
    pub fn new(net: &Net) -> Event {
        let descriptor = match net {
            Net::System => os::event_fd()
                .and_then(|fd| AsyncFd::with_interest(fd, Interest::READABLE))
                .ok(),
            Net::Simulated(_) => None,
            Net::Layered(inner, _) => return Event::new(inner),
        };
        Event {
            descriptor,
            fallback: Notify::new(),
        }
    }

    /// Wakes the task.
    pub fn notify(&self) {
        match &self.descriptor {
            // This fails only if the counter of 64 bits overflows.
            Some(descriptor) => _ = rustix::io::write(descriptor, &1_u64.to_ne_bytes()),
            None => self.fallback.notify_one(),
        }
    }

    /// Waits for the next notification from another thread, through the `eventfd` or else through
    /// tokio's `Notify`. Returns false if the runtime is stopping.
    pub async fn notified(&self) -> bool {
        let Some(descriptor) = &self.descriptor else {
            self.fallback.notified().await;
            return true;
        };
        // The `eventfd` is polled edge-triggered and each write is an edge, so nobody has to read
        // its counter.
        descriptor
            .readable()
            .await
            .map(|mut ready| ready.clear_ready())
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock::timeout;

    #[tokio::test]
    async fn each_notification_ends_one_wait() {
        let event = Event::new(&Net::System);
        for _ in 0..3 {
            assert_eq!(
                timeout(Duration::from_millis(5), event.notified()).await,
                None
            );
            event.notify();
            assert_eq!(
                timeout(Duration::from_secs(10), event.notified()).await,
                Some(true)
            );
        }
    }
}
