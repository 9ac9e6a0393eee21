//! Notifies waiting connections of commits, from a task of the runtime.
//!
//! If the log's own threads did this, each waiting producer would wake a worker thread. Here a commit wakes
//! one task. That task wakes the others from a worker thread, which only pushes them to a queue.

use std::sync::Arc;

use env::{Env, Event};
use log::{Notifier, SyncResults};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error::SendError, unbounded_channel};

/// Sends the results of syncs to the task. The queue stays short: commits follow from appends, which the
/// same threads make.
#[derive(Debug)]
pub(crate) struct WorkerNotifier {
    /// `None` ends the task.
    queue: UnboundedSender<Option<SyncResults>>,
    sent: Arc<Event>,
}

impl WorkerNotifier {
    /// Starts the task on the current runtime.
    pub fn start(env: &Env) -> WorkerNotifier {
        let (queue, inbox) = unbounded_channel();
        let sent = Arc::new(Event::new(&env.net));
        env.supervisor.spawn(tell(inbox, sent.clone()));
        WorkerNotifier { queue, sent }
    }

    fn send(&self, results: Option<SyncResults>) {
        // If the runtime has stopped, notify from this thread, because the thread that stops the broker may still wait.
        if let Err(SendError(Some(results))) = self.queue.send(results) {
            results.tell();
        }
        self.sent.notify();
    }
}

impl Notifier for WorkerNotifier {
    fn notify(&self, results: SyncResults) {
        self.send(Some(results));
    }
}

impl Drop for WorkerNotifier {
    fn drop(&mut self) {
        self.send(None);
    }
}

/// The task's loop: wakes the waiters of each sync result in `inbox`, until it receives `None`.
async fn tell(mut inbox: UnboundedReceiver<Option<SyncResults>>, sent: Arc<Event>) {
    while sent.notified().await {
        while let Ok(next) = inbox.try_recv() {
            let Some(results) = next else { return };
            results.tell();
            tokio::task::coop::consume_budget().await;
        }
    }
}
