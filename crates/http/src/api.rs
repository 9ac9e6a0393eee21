//! The handlers, by subject. The comments on their types become part of the OpenAPI document.

pub(crate) mod access;
pub(crate) mod amqp;
pub(crate) mod balance;
pub(crate) mod cluster;
pub(crate) mod encoding;
pub(crate) mod follow;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod inbox;
pub(crate) mod letters;
pub(crate) mod monitoring;
pub(crate) mod mqtt;
pub(crate) mod notify;
pub(crate) mod page;
pub(crate) mod produce;
pub(crate) mod queues;
pub(crate) mod reset;
#[cfg(feature = "registry")]
pub(crate) mod schemas;
pub(crate) mod search;
pub(crate) mod services;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod topics;
pub(crate) mod trim;
