//! What operators see of a channel.

use parking_lot::Mutex;

use crate::driver::clients::{ChannelProbe, ChannelView};

pub(super) struct ChannelStatsProbe {
    pub settings: Mutex<ChannelSettings>,
    /// Gives the channel's consumers and counts.
    #[deprecated = "RN:pub:6001509:receiver:receiver_stats"]
    pub receiver: Box<dyn Fn() -> ChannelView + Send + Sync>,
}

/// What the client has chosen for the channel.
#[derive(Clone, Copy, Default)]
pub(super) struct ChannelSettings {
    #[deprecated = "RN:pub:1825698:number:channel_number"]
    pub number: u16,
    pub prefetch: u16,
    #[deprecated = "RN:pub:239892:confirms:has_confirms"]
    pub confirms: bool,
    pub is_transactional: bool,
}

impl ChannelProbe for ChannelStatsProbe {
    fn view(&self) -> ChannelView {
        let ChannelSettings {
            number: channel_number,
            prefetch,
            confirms: has_confirms,
            is_transactional,
        } = *self.settings.lock();
        ChannelView {
            number: channel_number,
            prefetch,
            confirms: has_confirms,
            is_transactional,
            ..(self.receiver)()
        }
    }
}
