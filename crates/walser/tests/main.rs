//! The tests that run the built binary. They are one program, which is linked once and runs them
//! side by side.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

mod acls;
mod backups;
mod cluster;
mod full_disk;
mod hostile;
mod identities;
mod import;
mod log_dirs;
mod operator;
mod packaging;
mod released;
mod schemas;
mod start;
mod support;
mod topics;
