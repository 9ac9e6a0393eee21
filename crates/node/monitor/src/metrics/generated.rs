//! The Grafana dashboard and the Prometheus alert rules, made from the table of metrics.

use prometheus_client::metrics::MetricType;
use serde_json::{Value, json};

use super::all::all_metrics;
use super::row::Metric;

/// Builds a dashboard to import into Grafana, with a panel for each metric that declares one.
/// `protocol_metrics` are added to the node's own.
#[must_use]
pub fn dashboard(protocol_metrics: &[&'static Metric]) -> Value {
    let metrics_with_panel = all_metrics(protocol_metrics)
        .into_iter()
        .filter_map(|metric| Some((metric, metric.panel?)));
    let panels: Vec<_> = metrics_with_panel
        .enumerate()
        .map(|(index, (metric, (title, group_by)))| build_panel(index, metric, title, group_by))
        .collect();
    json!({
        "uid": "walser",
        "title": "Walser",
        "schemaVersion": 39,
        "time": { "from": "now-1h", "to": "now" },
        "refresh": "30s",
        "templating": { "list": [
            { "name": "source", "type": "datasource", "query": "prometheus" },
            { "name": "job", "type": "query", "datasource": data_source(), "refresh": 2,
              "query": "label_values(walser_controller, job)" },
        ] },
        "panels": panels,
    })
}

fn data_source() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

/// Builds the Grafana panel at position `index` of the dashboard. It shows `metric` with one line
/// for each value of the labels `group_by`: the 99th percentile of a histogram, the rate of a
/// counter, or the 20 highest values of a gauge.
fn build_panel(index: usize, metric: &Metric, title: &str, group_by: &str) -> Value {
    let series = format!(r#"{}{{job="$job"}}"#, series_name(metric));
    let rate = format!("rate({series}[$__rate_interval])");
    let unit_for = |bytes_unit| {
        if metric.name.ends_with("_bytes") {
            bytes_unit
        } else {
            "short"
        }
    };
    let (query, unit) = match metric.kind {
        MetricType::Histogram => (
            format!("histogram_quantile(0.99, sum by (le, {group_by}) ({rate}))"),
            "s",
        ),
        MetricType::Counter => (format!("sum by ({group_by}) ({rate})"), unit_for("Bps")),
        _ => (
            format!("topk(20, sum by ({group_by}) ({series}))"),
            unit_for("bytes"),
        ),
    };

    let legend: Vec<_> = group_by
        .split(", ")
        .map(|label| ["{{", label, "}}"].concat())
        .collect();
    json!({
        "id": index + 1,
        "type": "timeseries",
        "title": title,
        "description": metric.help,
        "datasource": data_source(),
        // Three panels of 8 by 8 units in each row.
        "gridPos": { "x": index % 3 * 8, "y": index / 3 * 8, "w": 8, "h": 8 },
        "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
        "targets": [{ "refId": "A", "expr": query, "legendFormat": legend.join(" ") }],
    })
}

/// Builds a rule file for Prometheus, which reads JSON as YAML, with the alert of each metric that
/// declares one. `protocol_metrics` are added to the node's own.
#[must_use]
pub fn alert_rules(protocol_metrics: &[&'static Metric]) -> Value {
    let rules = all_metrics(protocol_metrics)
        .into_iter()
        .filter_map(|metric| {
            let alert = metric.alert.as_ref()?;
            Some(json!({
                "alert": alert.name,
                // In the expression of an alert, `$` stands for its metric.
                "expr": alert.expression.replace('$', &series_name(metric)),
                "for": alert.for_duration,
                "labels": { "severity": alert.severity },
                "annotations": { "summary": alert.advice },
            }))
        });
    json!({ "groups": [{ "name": "walser", "rules": rules.collect::<Vec<_>>() }] })
}

/// The name of a metric's series in Prometheus, which has a suffix for a counter or a histogram.
fn series_name(metric: &Metric) -> String {
    let suffix = match metric.kind {
        MetricType::Counter => "_total",
        MetricType::Histogram => "_bucket",
        _ => "",
    };
    [metric.name, suffix].concat()
}
