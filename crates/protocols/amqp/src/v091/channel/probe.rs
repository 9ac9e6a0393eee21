//! What operators see of a channel.

use parking_lot::Mutex;

use crate::driver::clients::{ChannelProbe, ChannelView};

pub(super) struct ChannelStatsProbe {
    pub settings: Mutex<ChannelSettings>,
    /// Gives the channel's consumers and counts.
    pub receiver_stats: Box<dyn Fn() -> ChannelView + Send + Sync>,
}

/// What the client has chosen for the channel.
#[derive(Clone, Copy, Default)]
pub(super) struct ChannelSettings {
    pub channel_number: u16,
    pub prefetch: u16,
    pub has_confirms: bool,
    pub is_transactional: bool,
}

impl ChannelProbe for ChannelStatsProbe {
    fn view(&self) -> ChannelView {
        let ChannelSettings {
            channel_number,
            prefetch,
            has_confirms,
            is_transactional,
        } = *self.settings.lock();
        ChannelView {
            channel_number,
            prefetch,
            has_confirms,
            is_transactional,
            ..(self.receiver_stats)()
        }
    }
}
