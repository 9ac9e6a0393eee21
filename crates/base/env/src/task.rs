//! Starts tasks, and work that blocks its thread.
//!
//! tokio's code for a task is compiled once for each type of future and of result. So these
//! functions box what they hand to tokio, and `clippy.toml` forbids its `JoinSet` and
//! `spawn_blocking`. Only [`spawn`] keeps the type of its result.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this file wraps them"
)]

use std::any::Any;
use std::marker::PhantomData;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{AbortHandle, JoinError, JoinHandle};

use crate::scheduler;
use crate::supervisor::{Supervisor, Task};

/// A result of any type.
type AnyResult = Box<dyn Any + Send>;

/// Runs a future as a task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as Task<T>)
}

/// Runs `work` on a thread that may block. The work starts at once, and goes on if the future is
/// dropped.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking {
        work: start_blocking(Box::new(|| Box::new(work()))),
        result: PhantomData,
    }
}

impl Supervisor {
    /// Starts blocking work that the node needs, and that nobody waits for.
    #[track_caller]
    pub fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) {
        blocking(self.supervise_work(format!("the work from {}", Location::caller()), work));
    }
}

/// The result of [`blocking`]. It is an error if the work panics, or if the runtime ends before the
/// work begins.
#[derive(Debug)]
pub struct Blocking<T> {
    work: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.work)
            .poll(context)
            .map_ok(downcast_result)
    }
}

/// Runs blocking work on tokio's blocking pool or, in a simulation, on a thread of the
/// deterministic scheduler.
// Inlining would compile tokio's code in each crate again.
#[inline(never)]
fn start_blocking(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    let Some(scheduler) = scheduler::installed() else {
        return tokio::task::spawn_blocking(work);
    };

    let (result_sender, result_receiver) = tokio::sync::oneshot::channel();
    let thread = scheduler.spawn(Box::new(|| _ = result_sender.send(work())));
    spawn(async {
        thread.await;
        result_receiver
            .await
            .expect("the blocking work has panicked")
    })
}

/// Tasks that are aborted when the set is dropped. The methods behave like those of
/// [`tokio::task::JoinSet`].
#[derive(Debug)]
pub struct JoinSet<T> {
    tasks: tokio::task::JoinSet<AnyResult>,
    supervisor: Option<Supervisor>,
    result: PhantomData<fn(T) -> T>,
}

impl<T> Default for JoinSet<T> {
    fn default() -> JoinSet<T> {
        JoinSet {
            tasks: tokio::task::JoinSet::new(),
            supervisor: None,
            result: PhantomData,
        }
    }
}

impl<T: Send + 'static> JoinSet<T> {
    /// An empty set.
    #[must_use]
    pub fn new() -> JoinSet<T> {
        JoinSet::default()
    }

    /// An empty set of tasks that the node needs.
    #[must_use]
    pub fn supervised(supervisor: &Supervisor) -> JoinSet<T> {
        JoinSet {
            supervisor: Some(supervisor.clone()),
            ..JoinSet::default()
        }
    }

    /// Starts a task.
    #[track_caller]
    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn_boxed(Box::pin(task))
    }

    #[track_caller]
    fn spawn_boxed(&mut self, task: Task<T>) -> AbortHandle {
        let mut task: Task<AnyResult> = Box::pin(async { Box::new(task.await) as AnyResult });
        if let Some(supervisor) = &self.supervisor {
            task = supervisor.supervise(task, Location::caller());
        }
        spawn_into(&mut self.tasks, task)
    }

    /// The number of tasks whose results have not been taken.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Whether all results have been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Waits for the next task that ends. `None` if the set is empty. Cancelling it loses no
    /// result.
    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.tasks.join_next().await?.map(downcast_result))
    }

    /// The result of a task that has ended, if there is one.
    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        Some(self.tasks.try_join_next()?.map(downcast_result))
    }

    /// Waits for all tasks, and returns the results in the order of their ends. It passes on a
    /// task's panic.
    pub async fn join_all(self) -> Vec<T> {
        self.tasks
            .join_all()
            .await
            .into_iter()
            .map(downcast_result)
            .collect()
    }

    /// Aborts all tasks, and waits until they have ended.
    pub async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }
}

impl<T: Send + 'static, F: Future<Output = T> + Send + 'static> FromIterator<F> for JoinSet<T> {
    fn from_iter<I: IntoIterator<Item = F>>(tasks: I) -> JoinSet<T> {
        let mut set = JoinSet::new();
        for task in tasks {
            set.spawn(task);
        }
        set
    }
}

#[inline(never)]
fn spawn_into(tasks: &mut tokio::task::JoinSet<AnyResult>, task: Task<AnyResult>) -> AbortHandle {
    tasks.spawn(task)
}

fn downcast_result<T: 'static>(result: AnyResult) -> T {
    *result
        .downcast()
        .expect("a result has the type that its task was started with")
}

#[cfg(test)]
mod tests;
