//! The defaults that shrink with the memory limit of a container.

/// No lowered default is smaller. It holds several batches of the default `message.max.bytes`.
const LOWERED_BYTES_MIN: u64 = 8 << 20;

/// Each setting with the part of the limit that its default may take: 8 stands for an eighth.
///
/// Only budgets and caches are here. A limit that decides what the cluster accepts, such as the
/// size of a request or of the actors' state, must not differ between nodes or shrink with an
/// upgrade.
pub(crate) const MEMORY_LIMIT_DIVISORS: [(&str, u64); 5] = [
    ("queued.max.request.bytes", 8),
    ("fetch.max.bytes", 32),
    ("log.cleaner.dedupe.buffer.size", 16),
    ("remote.storage.cache.bytes", 8),
    ("nats.max.pending.bytes", 16),
];

/// The most that a setting's default may be under a memory limit. `None` if the setting does not
/// depend on the limit.
pub(crate) fn default_bytes_max(name: &str, limit_bytes: u64) -> Option<u64> {
    let (_, divisor) = MEMORY_LIMIT_DIVISORS
        .iter()
        .find(|(setting, _)| *setting == name)?;
    Some((limit_bytes / divisor).max(LOWERED_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use crate::{BrokerConfig, Settings};

    const MIB: usize = 1 << 20;

    fn config(limit_mib: u64, assignments: &[&str]) -> BrokerConfig {
        let mut settings = Settings::new();
        settings.set_memory_limit(limit_mib << 20);
        for assignment in assignments {
            settings.set_flag(assignment).unwrap();
        }
        BrokerConfig::from_settings(settings).unwrap()
    }

    #[test]
    fn a_small_limit_lowers_defaults_and_a_large_one_raises_none() {
        let small = config(256, &[]);
        assert_eq!(small.queued_max_request_bytes, 32 * MIB);
        assert_eq!(small.socket_request_max_bytes, 100 * MIB);
        assert_eq!(
            small.settings().lowered_defaults().count(),
            super::MEMORY_LIMIT_DIVISORS.len()
        );

        let described = small.describe_broker();
        let budget = described
            .iter()
            .find(|setting| setting.name == "queued.max.request.bytes")
            .unwrap();
        assert_eq!(budget.value.as_deref(), Some("33554432"));

        assert_eq!(
            config(64 << 10, &[]).settings().lowered_defaults().count(),
            0
        );
        assert_eq!(config(1, &[]).queued_max_request_bytes, 8 * MIB);
    }

    #[test]
    fn a_limit_never_contradicts_what_the_operator_has_set() {
        let chosen = config(256, &["queued.max.request.bytes=209715200"]);
        assert_eq!(chosen.queued_max_request_bytes, 200 * MIB);

        let large_requests = config(256, &["socket.request.max.bytes=209715200"]);
        assert_eq!(large_requests.queued_max_request_bytes, 32 * MIB);
    }
}
