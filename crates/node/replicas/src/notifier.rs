//! Notifies waiting connections of commits, from a task of the runtime.
//!
//! If the log's own threads did this, each waiting producer would wake a worker thread. Here a
//! commit wakes one task. That task wakes the others from a worker thread, which only pushes them
//! to a queue.

use std::sync::Arc;

use env::{Env, Event};
use log::{SyncNotifier, SyncResults};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error::SendError, unbounded_channel};

/// Sends the results of syncs to the task. The queue stays short: commits follow from appends,
/// which the same threads make.
#[derive(Debug)]
pub(crate) struct WorkerNotifier {
    /// `None` ends the task.
    queue: UnboundedSender<Option<SyncResults>>,
    results_sent: Arc<Event>,
}

impl WorkerNotifier {
    /// Starts the task that wakes the producers who wait for a sync, on the current runtime.
    pub fn start(env: &Env) -> WorkerNotifier {
        let (queue, receiver) = unbounded_channel();
        let results_sent = Arc::new(Event::new(&env.net));
        env.supervisor
            .spawn(run_notifier(receiver, results_sent.clone()));
        WorkerNotifier {
            queue,
            results_sent,
        }
    }

    fn send(&self, results: Option<SyncResults>) {
        // If the runtime has stopped, notify from this thread, because the thread that stops the
        // broker may still wait.
        if let Err(SendError(Some(results))) = self.queue.send(results) {
            results.notify_listeners();
        }
        self.results_sent.notify();
    }
}

impl SyncNotifier for WorkerNotifier {
    fn notify(&self, results: SyncResults) {
        self.send(Some(results));
    }
}

impl Drop for WorkerNotifier {
    fn drop(&mut self) {
        self.send(None);
    }
}

/// The notifier task's loop: wakes the producers that wait for each finished sync in `receiver`,
/// until it receives `None`.
async fn run_notifier(
    mut receiver: UnboundedReceiver<Option<SyncResults>>,
    results_sent: Arc<Event>,
) {
    while results_sent.notified().await {
        while let Ok(message) = receiver.try_recv() {
            let Some(results) = message else { return };
            results.notify_listeners();
            // Yields now and then, so that a long queue does not starve the other tasks.
            tokio::task::coop::consume_budget().await;
        }
    }
}
