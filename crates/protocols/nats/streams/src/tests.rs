//! A stream and its consumers behind a fake driver. The expected behaviour is nats-server's.

mod acknowledgements;
mod configuration;
mod consumers;
mod deliveries;
mod extremes;
mod failovers;
mod harness;
mod messages;
mod models;
mod resources;
mod summaries;
