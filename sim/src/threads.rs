//! Runs the threads of all nodes one at a time, each as a task of its node.
//!
//! Polling such a task lets its thread run until that waits, and the poll returns only then. So the order of threads is that of
//! tasks. A thread begins each turn after a random delay, which stands for the time that its disk takes.
//!
//! The threads of a killed node never get another turn.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use env::clock::sleep;
use env::scheduler::Scheduler;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::{dice, history};

/// The longest delay of a turn on a healthy host.
const USUAL_DELAY_MS_MAX: u64 = 2;

/// The longest delay on each slow host.
static DELAYS_MS_MAX: Mutex<BTreeMap<usize, u64>> = Mutex::new(BTreeMap::new());

thread_local! {
    static OWN: RefCell<Option<Arc<Turns>>> = const { RefCell::new(None) };
}

/// `None` makes the host healthy again.
pub(crate) fn slow_down(host: usize, delay_ms_max: Option<u64>) {
    DELAYS_MS_MAX.lock().insert(host, delay_ms_max.unwrap_or(USUAL_DELAY_MS_MAX));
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

pub(crate) struct OneAtATime;

impl Scheduler for OneAtATime {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {
            let turns = Arc::new(Turns::default());
            delay().await;
            turns.set(State::Running);
            let thread = start(turns.clone(), work);

            while turns.wait_while(State::Running) == State::Waiting {
                turns.woken.notified().await;
                delay().await;
                turns.set(State::Running);
            }
            _ = thread.join();
        })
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

fn start(turns: Arc<Turns>, work: Box<dyn FnOnce() + Send>) -> std::thread::JoinHandle<()> {
    let runtime = Handle::current();
    std::thread::spawn(move || {
        // For the node's virtual time.
        let _entered = runtime.enter();
        OWN.set(Some(turns.clone()));
        work();
        turns.set(State::Done);
    })
}

async fn delay() {
    let ms_max = DELAYS_MS_MAX.lock().get(&history::running_host()).copied();
    sleep(dice::ms(0..=ms_max.unwrap_or(USUAL_DELAY_MS_MAX))).await;
}
