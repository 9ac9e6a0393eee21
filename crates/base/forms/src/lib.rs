//! Records, times and text as people write them. The command line and the HTTP API both parse them
//! with this code, so they accept the same input.

pub mod json;
pub mod record;
pub mod text;
pub mod time;
