//! Metrics as rows of a table. The OpenMetrics text, the dashboard and the alert rules all come
//! from these rows.
//!
//! A row has a function that reads its samples during a scrape, so no series is stored. A node
//! reports the partitions that it leads and the groups that it coordinates, so a sum over all nodes
//! counts everything once.

mod all;
mod exporter;
mod generated;
mod row;
mod scrape;
mod table;

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;

use self::all::all_metrics;

pub use self::all::metric_and_alert_names;
pub use self::generated::{alert_rules, dashboard};
pub use self::row::{Metric, Samples, Scrape, ScrapeView, counter, gauge};

impl Collector for Scrape {
    /// Writes the samples of every metric that belongs to this scrape's view, which selects how
    /// detailed the series are and which names they have.
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = match self.view {
            ScrapeView::Exporter => exporter::METRICS.iter().collect(),
            _ => all_metrics(&self.protocol_metrics),
        };
        // Each view includes the metrics of the smaller ones.
        for metric in metrics
            .into_iter()
            .filter(|metric| metric.min_view <= self.view)
        {
            // The view for Strimzi's dashboards has only the metrics that have a name there.
            let name = if self.view == ScrapeView::Strimzi {
                metric.strimzi_name
            } else {
                Some(metric.name)
            };
            let Some(name) = name else { continue };
            let encoder = encoder.encode_descriptor(name, metric.help, None, metric.kind)?;
            let mut samples = Samples {
                encoder,
                kind: metric.kind,
                result: Ok(()),
            };
            (metric.read_samples)(self, &mut samples);
            samples.result?;
        }
        Ok(())
    }
}

impl Scrape {
    /// The metrics as OpenMetrics text. With many partitions, this takes too long for a thread that
    /// serves connections.
    pub fn render(self) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        let mut output = String::new();
        registry.register_collector(Box::new(self));
        text::encode(&mut output, &registry).map(|()| output)
    }
}
