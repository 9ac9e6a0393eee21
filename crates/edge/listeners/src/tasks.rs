//! The tasks of a front end, which all end when it stops.

use std::panic::Location;
use std::time::Duration;

use env::Supervisor;
use tokio::sync::watch;

/// How long a stop waits for the connections to end. They do not finish their requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs tasks until a stop. Clones share them.
#[derive(Clone, Default)]
pub struct Tasks(watch::Sender<bool>);

impl Tasks {
    /// Runs a task until it ends or all stop.
    pub fn spawn<T>(&self, task: impl Future<Output = T> + Send + 'static) {
        self.spawn_boxed(Box::pin(async { drop(task.await) }));
    }

    /// Runs a task until it ends or all tasks are stopped. If it panics, the supervisor stops the
    /// node.
    #[track_caller]
    pub fn spawn_supervised<T>(
        &self,
        supervisor: &Supervisor,
        task: impl Future<Output = T> + Send + 'static,
    ) {
        self.spawn_boxed(
            supervisor.supervise(Box::pin(async { drop(task.await) }), Location::caller()),
        );
    }

    /// Spawns a task that is dropped when [`Tasks::stop`] is called.
    fn spawn_boxed(&self, task: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut stop = self.0.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stop.wait_for(|is_stopped| *is_stopped) => {}
                () = task => {}
            }
        });
    }

    /// Returns a guard that [`Tasks::stop`] waits for. A child task holds one if it ends with a
    /// task that was spawned here.
    #[must_use]
    pub fn stop_guard(&self) -> impl Send + use<> {
        self.0.subscribe()
    }

    /// Ends all tasks, and waits for that.
    pub async fn stop(&self) {
        self.0.send_replace(true);
        env::clock::timeout(STOP_TIMEOUT, self.0.closed()).await;
    }
}
