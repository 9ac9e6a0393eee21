//! Plots as SVG text: bar charts with error bars, and line charts with logarithmic axes.
//!
//! Each plot has its own background and follows the reader's light or dark preference as a whole,
//! so that its text is readable on any page. This module knows nothing about brokers or scenarios;
//! it only draws numbers.

use std::fmt::Write as _;

/// The median and range of a figure over its repeats.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MedianRange {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

/// A bar in a panel.
#[derive(Clone, Debug)]
pub(crate) struct Bar {
    pub(crate) name: String,
    /// A colour class of the style sheet, `a` to `d`.
    pub(crate) class: &'static str,
    pub(crate) value: MedianRange,
}

/// A group of bars with a common scale.
#[derive(Clone, Debug)]
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) unit: String,
    pub(crate) bars: Vec<Bar>,
}

/// A line in a chart.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) class: &'static str,
    pub(crate) points: Vec<(f64, MedianRange)>,
}

/// A line chart with logarithmic axes.
#[derive(Clone, Debug)]
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) x_title: String,
    pub(crate) y_title: String,
    /// The labelled positions on the x axis.
    pub(crate) x_ticks: Vec<(f64, String)>,
    pub(crate) lines: Vec<Line>,
}

const STYLE: &str = "
.bg{fill:#ffffff;stroke:#d0d7de}
text{font-family:system-ui,-apple-system,'Segoe UI','DejaVu Sans',sans-serif;fill:#1f2328}
.h{font-size:17px;font-weight:600}
.t{font-size:13px;font-weight:600}
.l{font-size:12px}
.m{font-size:12px;fill:#59636e}
.e{text-anchor:end}.c{text-anchor:middle}
.grid{stroke:#d8dee4;stroke-width:1}
.whisker{stroke:#1f2328;stroke-width:1.5;stroke-opacity:.75}
.fa{fill:#c2570c}.fb{fill:#2563eb}.fc{fill:#8b949e}.fd{fill:#1a7f5a}
.sa{stroke:#c2570c}.sb{stroke:#2563eb}.sc{stroke:#8b949e}.sd{stroke:#1a7f5a}
.line{fill:none;stroke-width:2.5;stroke-linejoin:round}
.band{fill-opacity:.15}
@media (prefers-color-scheme:dark){
.bg{fill:#0d1117;stroke:#3d444d}
text{fill:#f0f6fc}.m{fill:#9198a1}
.grid{stroke:#2f353d}
.whisker{stroke:#f0f6fc}
.fa{fill:#f0883e}.fb{fill:#58a6ff}.fc{fill:#848d97}.fd{fill:#3fb98a}
.sa{stroke:#f0883e}.sb{stroke:#58a6ff}.sc{stroke:#848d97}.sd{stroke:#3fb98a}
}
";

/// Draws panels of horizontal bars in `columns` columns. The whiskers show minimum and maximum.
pub(crate) fn bar_charts(title: &str, subtitle: &str, panels: &[Panel], columns: usize) -> String {
    const WIDTH: f64 = 900.0;
    const MARGIN: f64 = 24.0;
    const ROW: f64 = 26.0;
    const GAP: f64 = 36.0;

    let columns = columns.max(1);
    let panel_width = (WIDTH - 2.0 * MARGIN - GAP * to_f64(columns - 1)) / to_f64(columns);
    let bars_max = panels
        .iter()
        .map(|panel| panel.bars.len())
        .max()
        .unwrap_or(0);
    let panel_height = 34.0 + ROW * to_f64(bars_max) + 16.0;
    let rows = panels.len().div_ceil(columns);
    let height = 74.0 + panel_height * to_f64(rows) + 6.0;
    let mut svg = svg_header(title, WIDTH, height);
    draw_text(&mut svg, "h", MARGIN, 34.0, title);
    draw_text(&mut svg, "m", MARGIN, 54.0, subtitle);

    for (index, panel) in panels.iter().enumerate() {
        let left = MARGIN + to_f64(index % columns) * (panel_width + GAP);
        let top = 74.0 + to_f64(index / columns) * panel_height;
        draw_panel(&mut svg, panel, left, top, panel_width, ROW);
    }
    finish_svg(svg)
}

/// Draws a panel of horizontal bars with their names and values. A bar ends at the median, and its
/// whisker spans minimum to maximum.
fn draw_panel(svg: &mut String, panel: &Panel, left: f64, top: f64, width: f64, row_height: f64) {
    const NAME_WIDTH: f64 = 58.0;
    const VALUE_WIDTH: f64 = 62.0;
    draw_text(svg, "t", left, top + 14.0, &panel.title);
    draw_text(svg, "m e", left + width, top + 14.0, &panel.unit);

    let longest = panel
        .bars
        .iter()
        .map(|bar| bar.value.max)
        .fold(0.0, f64::max);
    let bar_area_width = width - NAME_WIDTH - VALUE_WIDTH;
    let scale = if longest > 0.0 {
        bar_area_width / longest
    } else {
        0.0
    };
    draw_line(
        svg,
        "grid",
        (left + NAME_WIDTH, top + 24.0),
        (
            left + NAME_WIDTH,
            top + 28.0 + row_height * to_f64(panel.bars.len()),
        ),
    );

    for (index, bar) in panel.bars.iter().enumerate() {
        let y = top + 28.0 + row_height * to_f64(index);
        let middle = y + row_height / 2.0 - 2.0;
        draw_text(svg, "l e", left + NAME_WIDTH - 8.0, middle + 4.0, &bar.name);

        // Draw at least a sliver, even for values close to zero.
        let bar_width = (bar.value.median * scale).max(1.5);
        let _ = writeln!(
            svg,
            "<rect class=\"f{}\" x=\"{:.1}\" y=\"{:.1}\" width=\"{bar_width:.1}\" height=\"{:.1}\" rx=\"2\"/>",
            bar.class,
            left + NAME_WIDTH,
            y,
            row_height - 6.0
        );

        let min_x = left + NAME_WIDTH + bar.value.min * scale;
        let max_x = left + NAME_WIDTH + bar.value.max * scale;
        if max_x - min_x > 2.0 {
            draw_line(svg, "whisker", (min_x, middle), (max_x, middle));
            draw_line(svg, "whisker", (min_x, middle - 4.0), (min_x, middle + 4.0));
            draw_line(svg, "whisker", (max_x, middle - 4.0), (max_x, middle + 4.0));
        }

        let label_x = (left + NAME_WIDTH + bar_width).max(max_x) + 7.0;
        draw_text(
            svg,
            "l",
            label_x,
            middle + 4.0,
            &format_number(bar.value.median),
        );
    }
}

/// Draws charts below each other, all with the same size.
pub(crate) fn line_charts(title: &str, subtitle: &str, charts: &[Chart]) -> String {
    const WIDTH: f64 = 900.0;
    const CHART_HEIGHT: f64 = 380.0;
    let height = 70.0 + CHART_HEIGHT * to_f64(charts.len());
    let mut svg = svg_header(title, WIDTH, height);
    draw_text(&mut svg, "h", 24.0, 34.0, title);
    draw_text(&mut svg, "m", 24.0, 54.0, subtitle);
    for (index, chart) in charts.iter().enumerate() {
        draw_chart(&mut svg, chart, 70.0 + CHART_HEIGHT * to_f64(index));
    }
    finish_svg(svg)
}

/// A logarithmic axis, which maps values to coordinates.
struct Axis {
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

impl Axis {
    fn to_coordinate(&self, value: f64) -> f64 {
        let share = (value.max(self.low).ln() - self.low.ln()) / (self.high.ln() - self.low.ln());
        self.from + share * (self.to - self.from)
    }
}

/// Draws a line chart with logarithmic axes. Each line shows medians, within a band from minimum to
/// maximum. Draws nothing without a positive value.
fn draw_chart(svg: &mut String, chart: &Chart, top: f64) {
    let left = 78.0;
    let right = 800.0;
    let upper = top + 40.0;
    let lower = top + 320.0;
    let ys = chart.lines.iter().flat_map(|line| line.points.iter());
    let positive = |value: f64| value > 0.0;
    let smallest = ys
        .clone()
        .map(|(_, y)| y.min)
        .filter(|y| positive(*y))
        .fold(f64::MAX, f64::min);
    let largest = ys.map(|(_, y)| y.max).fold(0.0, f64::max);
    if smallest > largest {
        return;
    }

    let x_low = chart
        .x_ticks
        .iter()
        .map(|tick| tick.0)
        .fold(f64::MAX, f64::min);
    let x_high = chart.x_ticks.iter().map(|tick| tick.0).fold(0.0, f64::max);
    let x = Axis {
        low: x_low,
        high: x_high,
        from: left,
        to: right,
    };
    let y = Axis {
        low: smallest * 0.8,
        high: largest * 1.25,
        from: lower,
        to: upper,
    };
    draw_text(svg, "t", 24.0, top + 18.0, &chart.title);
    draw_text(svg, "m", 24.0, top + 34.0, &chart.y_title);

    for tick in grid_values(y.low, y.high) {
        let position = y.to_coordinate(tick);
        draw_line(svg, "grid", (left, position), (right, position));
        draw_text(svg, "m e", left - 8.0, position + 4.0, &format_number(tick));
    }

    for (value, label) in &chart.x_ticks {
        let position = x.to_coordinate(*value);
        draw_line(svg, "grid", (position, upper), (position, lower));
        draw_text(svg, "m c", position, lower + 18.0, label);
    }

    draw_text(
        svg,
        "m c",
        (left + right) / 2.0,
        lower + 38.0,
        &chart.x_title,
    );
    let mut line_ends: Vec<(f64, &Line)> = Vec::new();
    for series in &chart.lines {
        let Some(last) = series.points.last() else {
            continue;
        };
        line_ends.push((y.to_coordinate(last.1.median), series));
        let upper_edge = series
            .points
            .iter()
            .map(|(position, value)| (x.to_coordinate(*position), y.to_coordinate(value.max)));
        let lower_edge = series
            .points
            .iter()
            .rev()
            .map(|(position, value)| (x.to_coordinate(*position), y.to_coordinate(value.min)));
        let band: Vec<(f64, f64)> = upper_edge.chain(lower_edge).collect();
        let _ = writeln!(
            svg,
            "<polygon class=\"band f{}\" points=\"{}\"/>",
            series.class,
            format_points(&band)
        );
        let middle: Vec<(f64, f64)> = series
            .points
            .iter()
            .map(|(position, value)| (x.to_coordinate(*position), y.to_coordinate(value.median)))
            .collect();
        let _ = writeln!(
            svg,
            "<polyline class=\"line s{}\" points=\"{}\"/>",
            series.class,
            format_points(&middle)
        );

        for (position, value) in middle {
            let _ = writeln!(
                svg,
                "<circle class=\"f{}\" cx=\"{position:.1}\" cy=\"{value:.1}\" r=\"3.5\"/>",
                series.class
            );
        }
    }

    // Write the names at the ends of their lines, and move them apart where lines meet.
    line_ends.sort_by(|series, other| series.0.total_cmp(&other.0));
    let mut next_free_y = f64::MIN;
    for (position, series) in line_ends {
        let position = position.max(next_free_y);
        next_free_y = position + 15.0;
        draw_text(svg, "l", right + 28.0, position + 4.0, &series.name);
        let _ = writeln!(
            svg,
            "<rect class=\"f{}\" x=\"{:.1}\" y=\"{:.1}\" width=\"10\" height=\"10\" rx=\"2\"/>",
            series.class,
            right + 12.0,
            position - 5.0
        );
    }
}

/// The grid values 1, 2, 5, 10 … between `low` and `high`; only powers of ten if the range is wide.
fn grid_values(low: f64, high: f64) -> Vec<f64> {
    let is_wide = high / low > 100.0;
    let mut values = Vec::new();
    let mut power = 10f64.powf(low.log10().floor());
    while power <= high {
        for factor in if is_wide {
            &[1.0][..]
        } else {
            &[1.0, 2.0, 5.0][..]
        } {
            let value = power * factor;
            if value >= low && value <= high {
                values.push(value);
            }
        }
        power *= 10.0;
    }
    values
}

/// Formats a number for people, with three significant digits and thousands separators.
pub(crate) fn format_number(value: f64) -> String {
    let size = value.abs();
    if size >= 1000.0 {
        let digits = format!("{value:.0}");
        let (sign, digits) = digits
            .strip_prefix('-')
            .map_or(("", digits.as_str()), |rest| ("-", rest));
        let mut grouped = String::new();
        for (index, digit) in digits.chars().enumerate() {
            if index > 0 && (digits.len() - index) % 3 == 0 {
                grouped.push(',');
            }
            grouped.push(digit);
        }
        return format!("{sign}{grouped}");
    }

    let places = match size {
        _ if size >= 100.0 => 0,
        _ if size >= 10.0 => 1,
        _ if size >= 1.0 || size == 0.0 => 2,
        _ => 3,
    };

    let text = format!("{value:.places$}");
    if text.contains('.') {
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    text
}

fn svg_header(title: &str, width: f64, height: f64) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" \
         width=\"{width:.0}\" height=\"{height:.0}\" role=\"img\">\n<title>{}</title>\n\
         <style>{STYLE}</style>\n<rect class=\"bg\" x=\".5\" y=\".5\" width=\"{:.0}\" \
         height=\"{:.0}\" rx=\"8\"/>\n",
        escaped(title),
        width - 1.0,
        height - 1.0
    )
}

fn finish_svg(mut svg: String) -> String {
    svg.push_str("</svg>\n");
    svg
}

fn draw_text(svg: &mut String, class: &str, x: f64, y: f64, words: &str) {
    let words = escaped(words);
    let _ = writeln!(
        svg,
        "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{words}</text>"
    );
}

fn draw_line(svg: &mut String, class: &str, from: (f64, f64), to: (f64, f64)) {
    let _ = writeln!(
        svg,
        "<line class=\"{class}\" x1=\"{:.1}\" y1=\"{:.1}\" x2=\"{:.1}\" y2=\"{:.1}\"/>",
        from.0, from.1, to.0, to.1
    );
}

fn format_points(points: &[(f64, f64)]) -> String {
    let points: Vec<String> = points
        .iter()
        .map(|(x, y)| format!("{x:.1},{y:.1}"))
        .collect();
    points.join(" ")
}

fn escaped(words: &str) -> String {
    words
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

/// Converts a count to a coordinate.
fn to_f64(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_formats_numbers() {
        let cases = [
            (0.0, "0"),
            (0.0312, "0.031"),
            (1.0, "1"),
            (3.456, "3.46"),
            (12.34, "12.3"),
            (380.4, "380"),
            (1234.0, "1,234"),
            (12_345_678.0, "12,345,678"),
        ];
        for (value, expected) in cases {
            assert_eq!(format_number(value), expected);
        }
    }

    #[test]
    fn steps_are_within_the_range() {
        assert_eq!(grid_values(0.9, 12.0), [1.0, 2.0, 5.0, 10.0]);
        assert_eq!(grid_values(1.0, 1000.0), [1.0, 10.0, 100.0, 1000.0]);
    }

    #[test]
    fn plots_are_well_formed() {
        let value = MedianRange {
            median: 2.0,
            min: 1.0,
            max: 3.0,
        };
        let bar = Bar {
            name: "A <b>".to_owned(),
            class: "a",
            value,
        };
        let panel = Panel {
            title: "one & two".to_owned(),
            unit: "µs".to_owned(),
            bars: vec![bar],
        };
        let svg = bar_charts("title", "subtitle", &[panel], 2);
        assert!(svg.contains("A &lt;b&gt;") && svg.contains("one &amp; two"));
        assert_eq!(svg.matches("<svg").count(), svg.matches("</svg>").count());

        let points = vec![(1.0, value), (10.0, value)];
        let line = Line {
            name: "x".to_owned(),
            class: "b",
            points,
        };
        let ticks = vec![(1.0, "1".to_owned()), (10.0, "10".to_owned())];
        let chart = Chart {
            title: "c".to_owned(),
            x_title: "x".to_owned(),
            y_title: "y".to_owned(),
            x_ticks: ticks,
            lines: vec![line],
        };
        assert!(!line_charts("title", "subtitle", &[chart]).contains("NaN"));
    }
}
