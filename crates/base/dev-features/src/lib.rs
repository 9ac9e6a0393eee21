//! This crate has no code. Its dependencies turn on the features that `cargo test --workspace`
//! gives to each library.
//!
//! Cargo chooses features for each command, and compiles everything above a library again if they
//! differ. With this crate, README's two commands and `cargo test --package NAME` share one build.
//! `cargo xtask tidy` checks that. A release build does not contain it.
