//! What operators see of a channel.

use parking_lot::Mutex;

use crate::driver::clients::{ChannelProbe, ChannelView};

pub(super) struct Probe {
    pub settings: Mutex<Settings>,
    /// Gives the figures of the receiver.
    pub receiver: Box<dyn Fn() -> ChannelView + Send + Sync>,
}

/// What the client has chosen for the channel.
#[derive(Clone, Copy, Default)]
pub(super) struct Settings {
    pub number: u16,
    pub prefetch: u16,
    pub confirms: bool,
    pub is_transactional: bool,
}

impl ChannelProbe for Probe {
    fn view(&self) -> ChannelView {
        let Settings { number, prefetch, confirms, is_transactional } = *self.settings.lock();
        ChannelView { number, prefetch, confirms, is_transactional, ..(self.receiver)() }
    }
}
