//! A Walser broker inside a program: for tests that need a real one, and for programs that bring
//! their own.
//!
//! ```
//! let broker = walser::Options::temporary().set("num.partitions", "3").start()?;
//! println!("Kafka clients connect to {}", broker.bootstrap());
//! broker.stop()?;
//! # Ok::<(), walser::StartError>(())
//! ```
//!
//! The broker runs on threads of its own, so the program needs no async runtime and may have any.
//! It logs through `tracing`. It changes nothing in the process: no signal handlers, limits or
//! allocator.
//!
//! The Cargo features `amqp`, `http`, `mqtt`, `nats`, `rocketmq` and `stomp` add those protocols.
//! All are on by default.

mod embedded;
pub mod serve;

pub use embedded::{Broker, Options};
pub use serve::StartError;

// That crate only selects the features of dependencies.
#[cfg(feature = "dev")]
use dev_features as _;
