//! The threads that serve connections.

use broker::config::BrokerConfig;

/// Builds the tokio runtime that serves connections, with as many threads as configured, or one for
/// each processor.
pub fn runtime(config: &BrokerConfig) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    if let Some(threads) = threads(config, processors) {
        builder.worker_threads(threads);
    }
    builder.enable_all().thread_name("walser").build()
}

/// The number of worker threads, or `None` if `num.network.threads` is not set.
///
/// Kafka has two pools, and its stock file gives one of them 3 threads and the other 8. Walser has
/// one pool. Taking the 3 alone would leave most processors of a large machine idle.
fn threads(config: &BrokerConfig, processors: usize) -> Option<usize> {
    let network = config.num_network_threads?;
    Some(
        config
            .num_io_threads
            .map_or(network, |io| (network + io).min(processors)),
    )
}

#[cfg(test)]
mod tests {
    use broker::config::Settings;

    use super::*;

    #[test]
    fn a_stock_file_of_kafka_uses_all_processors() {
        let threads = |assignments: &[&str], processors| {
            let mut settings = Settings::new();
            assignments
                .iter()
                .for_each(|text| settings.set_flag(text).unwrap());
            threads(&BrokerConfig::from_settings(settings).unwrap(), processors)
        };
        let stock = ["num.network.threads=3", "num.io.threads=8"];
        assert_eq!(threads(&stock, 4), Some(4));
        assert_eq!(threads(&stock, 64), Some(11));
        assert_eq!(threads(&stock[..1], 64), Some(3));
        assert_eq!(threads(&stock[1..], 64), None);
    }
}
