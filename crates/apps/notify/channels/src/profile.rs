//! What each kind of channel declares about its settings.

/// The keys and the default settings of one kind of channel.
pub(crate) struct KindDefaults {
    /// The keys beside [`COMMON_KEYS`](crate::channel::COMMON_KEYS).
    pub(crate) keys: &'static [&'static str],
    pub(crate) parallel: usize,
    pub(crate) timeout: &'static str,
    pub(crate) retries: &'static [&'static str],
}
