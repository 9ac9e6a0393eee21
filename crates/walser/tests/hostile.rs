//! Hostile peers against the built binary, with limits on its memory.
//!
//! Each test starts its own broker and sends it hostile bytes over raw sockets. Then it checks
//! three things: memory stayed below a stated bound, a well-behaved client is served, and the log
//! contains no unexpected warning or error.

mod arrays;
mod batch;
mod bombs;
mod budget;
mod connections;
mod frames;
mod noise;
mod peer;
mod protocols;
mod publishers;
mod readers;
mod target;
