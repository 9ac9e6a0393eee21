//! The Grafana dashboard and the Prometheus alert rules, made from the table of metrics.

use prometheus_client::metrics::MetricType;
use serde_json::{Value, json};

use super::all::all;
use super::row::Metric;

/// A dashboard to import into Grafana.
#[must_use]
pub fn dashboard(more: &[&'static Metric]) -> Value {
    let shown = all(more).into_iter().filter_map(|metric| Some((metric, metric.panel?)));
    let panels: Vec<_> =
        shown.enumerate().map(|(at, (metric, (title, by)))| panel(at, metric, title, by)).collect();
    json!({
        "uid": "walser",
        "title": "Walser",
        "schemaVersion": 39,
        "time": { "from": "now-1h", "to": "now" },
        "refresh": "30s",
        "templating": { "list": [
            { "name": "source", "type": "datasource", "query": "prometheus" },
            { "name": "job", "type": "query", "datasource": source(), "refresh": 2,
              "query": "label_values(walser_controller, job)" },
        ] },
        "panels": panels,
    })
}

fn source() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

/// The dashboard's panel number `at`, which shows `metric` with one line for each value of the labels `by`.
fn panel(at: usize, metric: &Metric, title: &str, by: &str) -> Value {
    let series = format!(r#"{}{{job="$job"}}"#, sample_name(metric));
    let rate = format!("rate({series}[$__rate_interval])");
    let unit = |of_bytes| if metric.name.ends_with("_bytes") { of_bytes } else { "short" };
    let (query, unit) = match metric.kind {
        MetricType::Histogram => {
            (format!("histogram_quantile(0.99, sum by (le, {by}) ({rate}))"), "s")
        }
        MetricType::Counter => (format!("sum by ({by}) ({rate})"), unit("Bps")),
        _ => (format!("topk(20, sum by ({by}) ({series}))"), unit("bytes")),
    };

    let legend: Vec<_> = by.split(", ").map(|label| ["{{", label, "}}"].concat()).collect();
    json!({
        "id": at + 1,
        "type": "timeseries",
        "title": title,
        "description": metric.help,
        "datasource": source(),
        "gridPos": { "x": at % 3 * 8, "y": at / 3 * 8, "w": 8, "h": 8 },
        "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
        "targets": [{ "refId": "A", "expr": query, "legendFormat": legend.join(" ") }],
    })
}

/// A rule file for Prometheus, which reads JSON as YAML.
#[must_use]
pub fn alert_rules(more: &[&'static Metric]) -> Value {
    let rules = all(more).into_iter().filter_map(|metric| {
        let alert = metric.alert.as_ref()?;
        Some(json!({
            "alert": alert.name,
            "expr": alert.when.replace('$', &sample_name(metric)),
            "for": alert.lasting,
            "labels": { "severity": alert.severity },
            "annotations": { "summary": alert.fix },
        }))
    });
    json!({ "groups": [{ "name": "walser", "rules": rules.collect::<Vec<_>>() }] })
}

fn sample_name(metric: &Metric) -> String {
    let suffix = match metric.kind {
        MetricType::Counter => "_total",
        MetricType::Histogram => "_bucket",
        _ => "",
    };
    [metric.name, suffix].concat()
}
