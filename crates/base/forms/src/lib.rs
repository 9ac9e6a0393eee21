//! Records, times and text as people write them. The command line and the HTTP API read them with this code, so each
//! takes what the other takes.

pub mod json;
pub mod record;
pub mod text;
pub mod time;
