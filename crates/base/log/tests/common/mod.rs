//! Shared by the two kinds of trials: the machine, stalls, reading, and the runner.

pub mod committed;
pub mod errors;
pub mod machine;
pub mod reading;
pub mod runner;
pub mod stall;
pub mod work;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
