//! Runs the threads of all nodes one at a time, each as a task of its node.
//!
//! Polling such a task lets its thread run until that waits, and the poll returns only then. So the order of threads is that of
//! tasks. A thread begins each turn after a random delay, which stands for the time that its disk takes.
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

use crate::{dice, history};

/// The longest delay of a turn on a healthy host.
const USUAL_DELAY_MS_MAX: u64 = 2;

/// By host.
static SPEEDS: Mutex<BTreeMap<usize, watch::Sender<Speed>>> = Mutex::new(BTreeMap::new());

/// Threads without a job. A run has thousands of jobs.
static IDLE: Mutex<Vec<mpsc::Sender<Job>>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: RefCell<Option<Arc<Turns>>> = const { RefCell::new(None) };
}

/// How fast the disk of a host is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Speed {
    pub extra_ms_max: u64,
    pub is_hung: bool,
}

pub(crate) fn change(host: usize, change: impl FnOnce(&mut Speed)) {
    SPEEDS.lock().entry(host).or_default().send_modify(change);
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Waiting,
    Running,
    Done,
}

/// What a thread shares with its task.
#[derive(Default)]
struct Turns {
    state: Mutex<State>,
    changed: Condvar,
    woken: Notify,
}

impl Turns {
    fn set(&self, state: State) {
        *self.state.lock() = state;
        self.changed.notify_one();
    }

    /// Blocks, and returns the next state.
    fn wait_while(&self, state: State) -> State {
        let mut current = self.state.lock();
        self.changed.wait_while(&mut current, |current| *current == state);
        *current
    }
}

impl Wake for Turns {
    fn wake(self: Arc<Turns>) {
        self.woken.notify_one();
    }
}

pub(crate) struct OneAtATime {
    pub has_tiny_limits: bool,
    pub accepts_late_requests: bool,
    pub repeats_one_in: Option<usize>,
}

impl Scheduler for OneAtATime {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {
            let turns = Arc::new(Turns::default());
            delay().await;
            turns.set(State::Running);
            let thread = IDLE.lock().pop().unwrap_or_else(start_thread);
            _ = thread.send(Job { runtime: Handle::current(), turns: turns.clone(), work });

            while turns.wait_while(State::Running) == State::Waiting {
                turns.woken.notified().await;
                delay().await;
                turns.set(State::Running);
            }
            IDLE.lock().push(thread);
        })
    }

    fn has_tiny_limits(&self) -> bool {
        self.has_tiny_limits
    }

    fn accepts_late_requests(&self) -> bool {
        self.accepts_late_requests
    }

    fn repeats_request(&self) -> bool {
        let repeats = self.repeats_one_in.is_some_and(crate::dice::one_in);
        if repeats {
            crate::history::count("repeated_requests");
        }
        repeats
    }

    fn owns_this_thread(&self) -> bool {
        OWN.with_borrow(Option::is_some)
    }

    fn block_on(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        let turns = OWN.with_borrow(Clone::clone).expect("a task must not block its runtime");
        let waker = Waker::from(turns.clone());

        while future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            turns.set(State::Waiting);
            turns.wait_while(State::Waiting);
        }
    }
}

struct Job {
    /// For the node's virtual time.
    runtime: Handle,
    turns: Arc<Turns>,
    work: Box<dyn FnOnce() + Send>,
}

fn start_thread() -> mpsc::Sender<Job> {
    let (sender, jobs) = mpsc::channel();
    std::thread::spawn(|| {
        for Job { runtime, turns, work } in jobs {
            let _entered = runtime.enter();
            OWN.set(Some(turns.clone()));
            work();
            turns.set(State::Done);
        }
    });
    sender
}

async fn delay() {
    let mut speed = SPEEDS.lock().entry(history::running_host()).or_default().subscribe();
    let ms_max = USUAL_DELAY_MS_MAX + speed.borrow().extra_ms_max;

    sleep(dice::ms(0..=ms_max)).await;
    _ = speed.wait_for(|speed| !speed.is_hung).await;
}
