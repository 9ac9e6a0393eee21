//! Notices when a part of a node panics, so that the node stops instead of running on without it.
//!
//! Tasks of connections are not supervised: a panic there ends only that connection.

use std::any::Any;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::pin::Pin;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::thread::Thread;

pub(crate) type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Records the first failure of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Supervisor {
    failure: watch::Sender<Option<String>>,
}

impl Supervisor {
    /// Records that the node cannot go on.
    pub fn fail(&self, reason: String) {
        self.failure
            .send_modify(|first| _ = first.get_or_insert(reason));
    }

    /// Waits for the first failure, and returns its reason.
    pub async fn failed(&self) -> String {
        let mut changes = self.failure.subscribe();
        let failure = changes.wait_for(Option::is_some).await;
        failure
            .ok()
            .and_then(|reason| reason.clone())
            .unwrap_or_default()
    }

    /// Starts a task that the node needs.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.supervise(Box::pin(task), Location::caller()))
    }

    /// Starts a thread that the node cannot run without. If it panics, the node stops.
    pub fn spawn_thread(
        &self,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<Thread> {
        let work = self.supervise_work(format!("the thread {name}"), work);
        Thread::spawn(name, Box::new(work))
    }

    /// Asserts an invariant of durable state. If `condition` is false, stops the node and panics
    /// with the text from `message`. So the node stops even if the caller is the unsupervised task
    /// of a connection.
    #[inline]
    #[track_caller]
    pub fn assert(&self, condition: bool, message: impl FnOnce() -> String) {
        if !condition {
            let message = message();
            self.fail(message.clone());
            panic!("{message}");
        }
    }

    /// Wraps blocking work so that a panic in it is caught and recorded as a failure, which stops
    /// the node. `description` names the work in the message.
    pub(crate) fn supervise_work<W: FnOnce()>(
        &self,
        description: String,
        work: W,
    ) -> impl FnOnce() + use<W> {
        let supervisor = self.clone();
        move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
                supervisor.record_panic(&description, &*panic);
            }
        }
    }

    /// Wraps a task so that a panic in it is recorded as a failure, which stops the node. The panic
    /// then goes on unwinding. `origin` is where the task was started, for the message.
    pub fn supervise<T: 'static>(
        &self,
        mut task: Task<T>,
        origin: &'static Location<'static>,
    ) -> Task<T> {
        let supervisor = self.clone();
        Box::pin(poll_fn(move |context| {
            catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|panic| {
                supervisor.record_panic(&format!("the task from {origin}"), &*panic);
                resume_unwind(panic)
            })
        }))
    }

    fn record_panic(&self, description: &str, panic: &(dyn Any + Send)) {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted
            .or(panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        self.fail(format!("{description} has panicked: {message}"));
    }
}

#[cfg(test)]
mod tests {
    use super::Supervisor;
    use crate::JoinSet;

    #[tokio::test]
    async fn the_first_panic_is_the_reason() {
        let supervisor = Supervisor::default();
        supervisor
            .spawn_thread("commit".to_owned(), || panic!("first"))
            .unwrap()
            .join();
        supervisor
            .spawn(async { panic!("second") })
            .await
            .unwrap_err();

        assert_eq!(
            supervisor.failed().await,
            "the thread commit has panicked: first"
        );
    }

    #[tokio::test]
    async fn blocking_work_that_panics_is_a_failure() {
        let supervisor = Supervisor::default();
        supervisor.spawn_blocking(|| panic!("broken"));
        assert!(supervisor.failed().await.ends_with("has panicked: broken"));
    }

    #[tokio::test]
    async fn an_assertion_stops_the_node_from_a_task_that_is_not_supervised() {
        let supervisor = Supervisor::default();
        supervisor.assert(true, || "nothing".to_owned());

        let own = supervisor.clone();
        crate::spawn(async move { own.assert(false, || "broken".to_owned()) })
            .await
            .unwrap_err();
        assert_eq!(supervisor.failed().await, "broken");
    }

    #[tokio::test]
    async fn a_task_that_ends_or_is_aborted_is_no_failure() {
        let supervisor = Supervisor::default();
        let mut tasks = JoinSet::supervised(&supervisor);
        tasks.spawn(async {});
        tasks.spawn(std::future::pending());
        tasks.join_next().await;
        tasks.shutdown().await;

        tasks.spawn(async { panic!("broken") });
        let reason = supervisor.failed().await;
        assert!(
            reason.contains("supervisor.rs") && reason.ends_with("broken"),
            "{reason}"
        );
    }
}
