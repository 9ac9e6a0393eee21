//! Threads, and the ways in which they wait. A simulation can schedule a thread that waits only
//! through this module.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::clock::{sleep, timeout};
use crate::scheduler;

/// A thread from [`crate::Supervisor::spawn_thread`].
#[derive(Debug)]
pub struct Thread(Handle);

#[derive(Debug)]
enum Handle {
    System(std::thread::JoinHandle<()>),
    Scheduled(tokio::task::JoinHandle<()>),
}

impl Thread {
    pub(crate) fn spawn(name: String, work: Box<dyn FnOnce() + Send>) -> io::Result<Thread> {
        Ok(Thread(match scheduler::installed() {
            Some(scheduler) => Handle::Scheduled(tokio::spawn(scheduler.spawn(work))),
            None => Handle::System(std::thread::Builder::new().name(name).spawn(work)?),
        }))
    }

    /// Waits until the thread has ended. Returns at once if the thread calls this on its own
    /// handle. In a simulation, it also returns at once if the caller is an async task.
    pub fn join(self) {
        match self.0 {
            Handle::System(thread) if thread.thread().id() == std::thread::current().id() => {}
            Handle::System(thread) => _ = thread.join(),
            // In a simulation, only a thread of the deterministic scheduler can wait here. An async
            // task would deadlock, because the other thread runs only after the task has yielded.
            Handle::Scheduled(task) => {
                if let Some(scheduler) =
                    scheduler::installed().filter(|scheduler| scheduler.owns_this_thread())
                {
                    _ = scheduler.wait_for(task);
                }
            }
        }
    }
}

/// A condition variable. The methods behave like those of [`parking_lot::Condvar`].
#[derive(Debug, Default)]
pub struct Condvar {
    system: parking_lot::Condvar,
    simulated: Notify,
}

impl Condvar {
    /// Wakes a waiting thread. A simulation wakes all, and lets its seed choose the first.
    #[inline]
    pub fn notify_one(&self) {
        match scheduler::installed() {
            Some(_) => self.simulated.notify_waiters(),
            None => _ = self.system.notify_one(),
        }
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        self.simulated.notify_waiters();
        self.system.notify_all();
    }

    /// Releases the lock until the next notification. In a simulation, the thread waits through the
    /// deterministic scheduler.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        match scheduler::installed() {
            Some(scheduler) => {
                MutexGuard::unlocked(guard, || scheduler.wait_for(self.simulated.notified()));
            }
            None => self.system.wait(guard),
        }
    }

    /// Releases the lock until the next notification, but not for longer than `duration`. In a
    /// simulation, the thread waits through the deterministic scheduler.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, duration: Duration) {
        match scheduler::installed() {
            Some(scheduler) => MutexGuard::unlocked(guard, || {
                _ = scheduler.wait_for(timeout(duration, self.simulated.notified()));
            }),
            None => _ = self.system.wait_for(guard, duration),
        }
    }
}

/// Creates an unbounded queue to a thread. Its ends behave like those of [`mpsc::channel`].
#[must_use]
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let sent = Arc::new(Notify::new());
    (
        Sender {
            queue: sender,
            sent: sent.clone(),
        },
        Receiver {
            queue: receiver,
            sent,
        },
    )
}

/// The sending end of a [`channel`].
pub struct Sender<T> {
    queue: mpsc::Sender<T>,
    sent: Arc<Notify>,
}

impl<T> std::fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.queue.fmt(f)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        Sender {
            queue: self.queue.clone(),
            sent: self.sent.clone(),
        }
    }
}

impl<T> Sender<T> {
    /// Fails if the receiver is gone.
    pub fn send(&self, item: T) -> Result<(), mpsc::SendError<T>> {
        self.queue.send(item)?;
        self.sent.notify_one();
        Ok(())
    }
}

/// The receiving end of a [`channel`].
#[derive(Debug)]
pub struct Receiver<T> {
    queue: mpsc::Receiver<T>,
    sent: Arc<Notify>,
}

impl<T> Receiver<T> {
    /// Waits for the next item. [`Duration::MAX`] sets no limit. In a simulation, the thread waits
    /// through the deterministic scheduler instead of blocking.
    pub fn recv_timeout(&self, duration: Duration) -> Result<T, mpsc::RecvTimeoutError> {
        let Some(scheduler) = scheduler::installed() else {
            return self.queue.recv_timeout(duration);
        };
        loop {
            match self.queue.try_recv() {
                Ok(item) => return Ok(item),
                Err(mpsc::TryRecvError::Disconnected) => {
                    return Err(mpsc::RecvTimeoutError::Disconnected);
                }
                Err(mpsc::TryRecvError::Empty) => {}
            }
            scheduler
                .wait_for(timeout(duration, self.sent.notified()))
                .ok_or(mpsc::RecvTimeoutError::Timeout)?;
        }
    }
}

/// A lock that its holder may keep while it waits. In a simulation, an ordinary one would block the
/// only thread that runs.
#[derive(Debug, Default)]
pub struct LongLock(Mutex<()>);

impl LongLock {
    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        while self.0.is_locked() && scheduler::installed().is_some() {
            pause(Duration::from_millis(1));
        }
        self.0.lock()
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.0.try_lock()
    }
}

/// Waits for a future inside [`crate::blocking`].
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    match scheduler::installed() {
        Some(scheduler) => scheduler.wait_for(future),
        None => tokio::runtime::Handle::current().block_on(future),
    }
}

/// Gives the calling thread the lowest priority, so that it runs only when others are idle. The I/O
/// scheduler may follow that priority too. If the system refuses, the thread keeps its priority.
pub fn lower_priority() {
    // A simulation waits for each thread that runs.
    if scheduler::installed().is_none() {
        crate::os::lower_thread_priority();
    }
}

/// Yields the core once to another thread that is waiting for it.
pub fn yield_now() {
    std::thread::yield_now();
}

/// Sleeps, to leave processor and disk to others. For work that nobody waits for.
pub fn pause(duration: Duration) {
    match scheduler::installed() {
        _ if duration.is_zero() => {}
        Some(scheduler) => scheduler.wait_for(sleep(duration)),
        None => std::thread::sleep(duration),
    }
}
