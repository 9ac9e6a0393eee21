//! Runs the threads of all nodes one at a time, each as a task of its node.
//!
//! Polling such a task lets its thread run until that waits, and the poll returns only then. So the
//! order of threads is that of tasks. A thread begins each turn after a random delay, which stands
//! for the time that its disk takes.
//!
//! The threads of a killed node never get another turn.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};

use env::clock::sleep;
use env::scheduler::Scheduler;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::{history, random};

/// The longest delay of a turn on a healthy host.
const USUAL_DELAY_MS_MAX: u64 = 2;

/// By host.
static DISK_SPEEDS: Mutex<BTreeMap<usize, watch::Sender<DiskSpeed>>> = Mutex::new(BTreeMap::new());

/// Threads without a job. A run has thousands of jobs.
static IDLE_THREADS: Mutex<Vec<mpsc::Sender<Job>>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT_HANDOFF: RefCell<Option<Arc<Handoff>>> = const { RefCell::new(None) };
}

/// How fast the disk of a host is.
#[derive(Clone, Copy, Default)]
pub(crate) struct DiskSpeed {
    pub extra_ms_max: u64,
    pub is_hung: bool,
}

pub(crate) fn update_disk_speed(host: usize, change: impl FnOnce(&mut DiskSpeed)) {
    DISK_SPEEDS
        .lock()
        .entry(host)
        .or_default()
        .send_modify(change);
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ThreadState {
    #[default]
    Waiting,
    Running,
    Done,
}

/// Passes control between a thread and the task that stands for it, so that only one of them runs.
#[derive(Default)]
struct Handoff {
    state: Mutex<ThreadState>,
    changed: Condvar,
    woken: Notify,
}

impl Handoff {
    fn set(&self, state: ThreadState) {
        *self.state.lock() = state;
        self.changed.notify_one();
    }

    /// Blocks while the state is `state`, and returns the new one.
    fn wait_while(&self, state: ThreadState) -> ThreadState {
        let mut current = self.state.lock();
        self.changed
            .wait_while(&mut current, |current| *current == state);
        *current
    }
}

impl Wake for Handoff {
    fn wake(self: Arc<Handoff>) {
        self.woken.notify_one();
    }
}

pub(crate) struct SerialScheduler {
    pub has_tiny_limits: bool,
    pub accepts_late_requests: bool,
    pub repeats_one_in: Option<usize>,
}

impl Scheduler for SerialScheduler {
    /// Returns a task that runs `work` on a real thread. The task blocks whenever that thread runs,
    /// so threads never run in parallel, and a seed gives the same order.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {
            let handoff = Arc::new(Handoff::default());
            simulate_disk_delay().await;
            handoff.set(ThreadState::Running);
            let thread = IDLE_THREADS.lock().pop().unwrap_or_else(start_thread);
            _ = thread.send(Job {
                runtime: Handle::current(),
                handoff: handoff.clone(),
                work,
            });

            while handoff.wait_while(ThreadState::Running) == ThreadState::Waiting {
                handoff.woken.notified().await;
                simulate_disk_delay().await;
                handoff.set(ThreadState::Running);
            }
            IDLE_THREADS.lock().push(thread);
        })
    }

    fn has_tiny_limits(&self) -> bool {
        self.has_tiny_limits
    }

    fn accepts_late_requests(&self) -> bool {
        self.accepts_late_requests
    }

    /// Draws whether a node sends its next request to another node twice, to test that the request
    /// is idempotent.
    fn repeats_request(&self) -> bool {
        let repeats = self.repeats_one_in.is_some_and(crate::random::one_in);
        if repeats {
            crate::history::increment("repeated_requests");
        }
        repeats
    }

    fn owns_this_thread(&self) -> bool {
        CURRENT_HANDOFF.with_borrow(Option::is_some)
    }

    /// Polls `future` on a simulated thread. While it is pending, hands control back to the
    /// thread's task.
    fn block_on(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        let handoff = CURRENT_HANDOFF
            .with_borrow(Clone::clone)
            .expect("a task must not block its runtime");
        let waker = Waker::from(handoff.clone());

        while future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
        {
            handoff.set(ThreadState::Waiting);
            handoff.wait_while(ThreadState::Waiting);
        }
    }
}

struct Job {
    /// For the node's virtual time.
    runtime: Handle,
    handoff: Arc<Handoff>,
    work: Box<dyn FnOnce() + Send>,
}

/// Starts a pool thread that runs each job sent to it, within the runtime of the job's node.
fn start_thread() -> mpsc::Sender<Job> {
    let (sender, jobs) = mpsc::channel();
    std::thread::spawn(|| {
        for Job {
            runtime,
            handoff,
            work,
        } in jobs
        {
            let _entered = runtime.enter();
            CURRENT_HANDOFF.set(Some(handoff.clone()));
            work();
            handoff.set(ThreadState::Done);
        }
    });
    sender
}

async fn simulate_disk_delay() {
    let mut speed = DISK_SPEEDS
        .lock()
        .entry(history::running_host())
        .or_default()
        .subscribe();
    let ms_max = USUAL_DELAY_MS_MAX + speed.borrow().extra_ms_max;

    sleep(random::millis(0..=ms_max)).await;
    _ = speed.wait_for(|speed| !speed.is_hung).await;
}
