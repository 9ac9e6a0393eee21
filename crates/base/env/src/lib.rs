//! The only access to the operating system: time, disk, network and randomness.
//!
//! All other crates get an [`Env`] and use that. [`Env::system`] is the real machine. [`sim`] is a
//! simulated one: its disk forgets unsynced data, its network stays inside the process, its clock
//! moves only when told to, and its random numbers come from a seed. A failure found in a test can
//! therefore be replayed.
//!
//! Deliberately absent: any knowledge of what is written or sent.

mod backoff;
pub mod clock;
pub mod disk;
mod event;
pub mod latency;
mod machine;
pub mod net;
mod os;
pub mod random;
pub mod scheduler;
pub mod sim;
mod supervisor;
mod task;
pub mod thread;
pub mod timings;

pub use backoff::{Backoff, exponential_backoff};
pub use clock::Clock;
pub use disk::{Disk, File};
/// Makes an `async fn` return a boxed future, so that only its own crate compiles its body.
///
/// Without it, every crate that awaits the function compiles it again, with all that it awaits. So
/// it belongs on large functions that other crates call. It costs one allocation for each call.
pub use env_macros::boxed;
pub use event::Event;
pub use machine::Env;
pub use net::network::Net;
pub use os::refuse_huge_pages;
pub use random::Random;
pub use supervisor::Supervisor;
pub use task::{Blocking, JoinSet, blocking, spawn};
