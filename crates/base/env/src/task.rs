//! Starts tasks.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Runs a future as a task. It boxes the future, because tokio's code for a task is compiled once for each type.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as Pin<Box<dyn Future<Output = T> + Send>>)
}
