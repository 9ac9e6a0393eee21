//! What an agent can do, one file for each subject. Every operation begins with its permissions.

pub(crate) mod accounts;
pub(crate) mod backup;
mod balance;
pub(crate) mod batches;
pub(crate) mod certificates;
mod cluster;
mod finding;
pub(crate) mod groups;
pub(crate) mod letters;
pub(crate) mod queues;
pub(crate) mod redrive;
mod routed;
pub(crate) mod settings;
mod stamps;
mod topics;
pub(crate) mod users;
pub(crate) mod writing;
