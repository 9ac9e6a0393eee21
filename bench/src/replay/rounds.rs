//! Loads that consist of connections only: many idle ones, or some that are opened and closed
//! repeatedly.

use super::link::Sent;
use super::{Context, Load};
use crate::frames::{self, Frame};
use crate::{BenchError, clock};

/// Connections that are opened, greeted once and then left idle.
pub(super) struct Idle;

impl Load for Idle {
    fn due(&self) -> Option<u64> {
        None
    }

    fn tick(&mut self, _now: u64, _desk: &mut Context) -> Result<(), BenchError> {
        Ok(())
    }

    fn reply(&mut self, _: Sent, _: &[u8], _: u64, _: &mut Context) -> Result<(), BenchError> {
        Err(BenchError::Protocol("unexpected response on an idle connection".to_owned()))
    }
}

/// Each slot connects, sends an ApiVersions request, closes the connection and starts again.
pub(super) struct Churn {
    begun: bool,
    greeting: Frame,
}

impl Churn {
    pub(super) fn new() -> Result<Self, BenchError> {
        Ok(Churn { begun: false, greeting: frames::api_versions()? })
    }

    fn ask(&self, link: usize, intended: u64, context: &mut Context) {
        context.send(Sent { link, intended, tag: 0 }, self.greeting.clone());
    }
}

impl Load for Churn {
    fn due(&self) -> Option<u64> {
        None
    }

    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if !self.begun {
            self.begun = true;
            for link in 0..context.links.len() {
                self.ask(link, now, context);
            }
        }
        Ok(())
    }

    fn reply(
        &mut self,
        sent: Sent,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        context.tally.request(sent.intended, now);
        match body.first_chunk().map(|code| i16::from_be_bytes(*code)) {
            Some(0) => {}
            Some(code) => context.tally.error(code),
            None => {
                return Err(BenchError::Protocol(
                    "an ApiVersions response was truncated".to_owned(),
                ));
            }
        }
        if !context.stopping {
            let begun = clock::now();
            context.reconnect(sent.link)?;
            self.ask(sent.link, begun, context);
        }
        Ok(())
    }
}
