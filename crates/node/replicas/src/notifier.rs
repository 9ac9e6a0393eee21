//! Notifies waiting connections of commits, from a task of the runtime.
//!
//! If the log's own threads did this, each waiting producer would wake a worker thread. Here a commit wakes
//! one task. That task wakes the others from a worker thread, which only pushes them to a queue.

use log::{Notifier, SyncResults};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error::SendError, unbounded_channel};

/// Sends the results of syncs to the task. The queue stays short: commits follow from appends, which the
/// same threads make.
#[derive(Debug)]
pub(crate) struct ToWorkers(UnboundedSender<SyncResults>);

impl ToWorkers {
    /// Starts the task on the current runtime.
    pub fn start(supervisor: &env::Supervisor) -> ToWorkers {
        let (sender, inbox) = unbounded_channel();
        supervisor.spawn(tell(inbox));
        ToWorkers(sender)
    }
}

impl Notifier for ToWorkers {
    fn notify(&self, results: SyncResults) {
        // The runtime has stopped, but the thread that stops the broker may still wait.
        if let Err(SendError(results)) = self.0.send(results) {
            results.tell();
        }
    }
}

async fn tell(mut inbox: UnboundedReceiver<SyncResults>) {
    while let Some(results) = inbox.recv().await {
        results.tell();
    }
}
