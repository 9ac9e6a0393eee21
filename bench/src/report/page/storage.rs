//! Plots of the storage engine: synced batches compared with the device, partitions, and recovery.

use super::{color_class, lines_by_program};
use crate::brokers::Program;
use crate::plot::{self, Bar, Chart, Line, MedianRange, Panel};
use crate::results::Results;
use crate::scenarios::{PARTITION_COUNTS, SYNCED_CELLS, SYNCED_CONNECTIONS, SYNCED_SIZES};

/// Plots the throughput with a sync before each acknowledgement against the batch size, beside the
/// limits of the disk alone. One SVG chart for each number of connections, or `None` without
/// results.
pub(super) fn synced_throughput_plot(results: &Results) -> Option<String> {
    let mut charts = Vec::new();
    for (column, connections) in SYNCED_CONNECTIONS.into_iter().enumerate() {
        let cells = || {
            SYNCED_SIZES
                .into_iter()
                .zip(SYNCED_CELLS)
                .filter_map(move |((size, _), row)| Some((size, row.get(column)?.0)))
        };

        let mut lines = lines_by_program(|program| {
            cells()
                .filter_map(|(size, name)| {
                    Some((size, results.median_range(name, program, "mb_per_second")?))
                })
                .collect()
        });
        if lines.is_empty() {
            continue;
        }

        // The device limits as measured next to Walser's runs.
        for (figure, name, class) in [
            ("device_mb_per_second", "overwriting", "c"),
            ("growing_mb_per_second", "growing", "d"),
        ] {
            let device: Vec<(f64, MedianRange)> = cells()
                .filter_map(|(size, name)| {
                    Some((size, results.median_range(name, Program::Walser, figure)?))
                })
                .collect();
            if !device.is_empty() {
                lines.push(Line {
                    name: name.to_owned(),
                    class,
                    points: device,
                });
            }
        }

        let noun = if connections == 1 {
            "connection"
        } else {
            "connections"
        };
        charts.push(Chart {
            title: format!("{connections} {noun}, one request in flight on each"),
            x_title: "batch size".to_owned(),
            y_title: "MB/s acknowledged after a sync".to_owned(),
            x_ticks: SYNCED_SIZES
                .iter()
                .map(|(size, label)| (*size, (*label).to_owned()))
                .collect(),
            lines,
        });
    }

    let subtitle = "Both axes are logarithmic; higher is better. Overwriting, growing: the device alone, with files of that kind.";
    (!charts.is_empty()).then(|| {
        plot::line_charts(
            "Synced before the acknowledgement, by size",
            subtitle,
            &charts,
        )
    })
}

/// Plots creation time, memory, throughput and open files against the number of partitions, as SVG.
/// `None` without results.
pub(super) fn partition_cost_plot(results: &Results) -> Option<String> {
    const FIGURES: [(&str, &str, &str); 4] = [
        ("create_ms", "Creation", "milliseconds per partition"),
        (
            "rest_kb_per_partition",
            "Memory at rest",
            "KB per partition",
        ),
        (
            "mb_per_second",
            "Produce to all partitions, 16 KB batches",
            "MB/s, higher is better",
        ),
        (
            "rest_descriptors",
            "File descriptors at rest",
            "open files of the process",
        ),
    ];

    let mut charts = Vec::new();
    for (figure, title, y_title) in FIGURES {
        let lines = lines_by_program(|program| {
            PARTITION_COUNTS
                .iter()
                .filter_map(|(count, _, name)| {
                    let spread = results.median_range(name, program, figure)?;
                    // A logarithmic axis cannot show zero or negative values.
                    (spread.min > 0.0).then_some((f64::from(*count), spread))
                })
                .collect()
        });
        if !lines.is_empty() {
            charts.push(Chart {
                title: title.to_owned(),
                x_title: "partitions".to_owned(),
                y_title: y_title.to_owned(),
                x_ticks: PARTITION_COUNTS
                    .iter()
                    .map(|(count, label, _)| (f64::from(*count), (*label).to_owned()))
                    .collect(),
                lines,
            });
        }
    }

    let subtitle = "Both axes are logarithmic; lower is better unless stated otherwise.";
    (!charts.is_empty())
        .then(|| plot::line_charts("From 1 to 100,000 partitions", subtitle, &charts))
}

/// Plots the time until the first acknowledgement after a kill and after a clean stop, as SVG.
/// `None` without results.
pub(super) fn recovery_plot(results: &Results) -> Option<String> {
    const FIGURES: [(&str, &str); 2] = [
        (
            "killed_first_ack_ms",
            "after kill -9, to an acknowledged produce",
        ),
        (
            "clean_first_ack_ms",
            "after a clean stop, to an acknowledged produce",
        ),
    ];
    const BARS: [(&str, Program, &str); 3] = [
        ("recovery-10k", Program::Kafka, "Kafka"),
        ("recovery-10k", Program::Walser, "Walser"),
        ("recovery-10gib", Program::Walser, "10 GiB"),
    ];

    let mut panels = Vec::new();
    for (figure, title) in FIGURES {
        let bars: Vec<Bar> = BARS
            .iter()
            .filter_map(|(scenario, program, name)| {
                let value = results.median_range(scenario, *program, figure)?;
                Some(Bar {
                    name: (*name).to_owned(),
                    class: color_class(*program),
                    value,
                })
            })
            .collect();
        if !bars.is_empty() {
            panels.push(Panel {
                title: title.to_owned(),
                unit: "ms".to_owned(),
                bars,
            });
        }
    }

    let subtitle = "From the start of the process; shorter is better. \"10 GiB\" is Walser with that much data.";
    (!panels.is_empty())
        .then(|| plot::bar_charts("Start with 10,000 partitions", subtitle, &panels, 2))
}
