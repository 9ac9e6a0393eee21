//! Reads the lines of a log file as it grows, through rotations and restarts.
//!
//! A [`Position`] names files by their content, so it stays valid when they are renamed or copied.

mod content;
mod cursor;
mod files;
mod tail;

pub use self::cursor::LINE_BYTES_MAX;
pub use self::tail::{Position, Tail};
