//! The load that consists of idle connections only.

use super::connection::InFlight;
use super::{Context, Load};
use crate::BenchError;

/// Connections that are opened, greeted once and then left idle.
pub(super) struct Idle;

impl Load for Idle {
    fn next_send_time(&self) -> Option<u64> {
        None
    }

    fn tick(&mut self, _now: u64, _context: &mut Context) -> Result<(), BenchError> {
        Ok(())
    }

    fn on_response(
        &mut self,
        _: InFlight,
        _: &[u8],
        _: u64,
        _: &mut Context,
    ) -> Result<(), BenchError> {
        Err(BenchError::Protocol(
            "unexpected response on an idle connection".to_owned(),
        ))
    }
}
