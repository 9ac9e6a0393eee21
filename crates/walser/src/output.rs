//! Prints to standard output: tables for people, JSON for programs.
//!
//! Clients choose many of the names that appear here. No control character of theirs reaches the
//! terminal.

use std::io::{self, IsTerminal, Write};

use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;

use crate::cli::values::OutputFormat;

/// Whether to use colour on `stream`: on a terminal, unless `NO_COLOR` is set.
pub(crate) fn should_use_colour(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// This program as it was called, so that printed commands can be copied.
pub(crate) fn program_name() -> String {
    let invoked_as = std::env::args().next().unwrap_or_default();
    if invoked_as.contains('/') {
        invoked_as
    } else {
        "walser".to_owned()
    }
}

/// Rows of a table with named columns.
#[derive(Debug)]
pub(crate) struct Rows {
    columns: &'static [&'static str],
    rows: Vec<Vec<Value>>,
}

impl Rows {
    pub(crate) fn new(columns: &'static [&'static str]) -> Rows {
        Rows {
            columns,
            rows: Vec::new(),
        }
    }

    pub(crate) fn push<const N: usize>(&mut self, cells: [Value; N]) {
        debug_assert_eq!(N, self.columns.len());
        self.rows.push(cells.into());
    }

    /// Leaves out the last column if no row has a value there.
    pub(crate) fn drop_last_column_if_empty(&mut self) {
        let is_empty = self
            .rows
            .iter()
            .all(|row| row.last().is_some_and(Value::is_null));
        if is_empty && let Some((_, columns)) = self.columns.split_last() {
            self.columns = columns;
            self.rows
                .iter_mut()
                .for_each(|row| row.truncate(columns.len()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Converts the rows to a JSON array of objects, whose keys are the column names.
    pub(crate) fn to_json(&self) -> Value {
        let object = |row: &Vec<Value>| {
            let pairs = self.columns.iter().zip(row);
            Value::Object(
                pairs
                    .map(|(name, cell)| (name.replace(' ', "_"), cell.clone()))
                    .collect(),
            )
        };
        Value::Array(self.rows.iter().map(object).collect())
    }

    /// Formats the rows as a text table: two spaces between columns, column names in capitals.
    pub(crate) fn to_table(&self) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(self.columns.iter().map(|name| name.to_uppercase()));
        for row in &self.rows {
            table.add_row(row.iter().map(format_cell));
        }

        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }

        let mut text = String::new();
        for line in table.lines() {
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }

    /// Prints the rows in the requested format.
    pub(crate) fn print(&self, format: OutputFormat) -> io::Result<()> {
        match format {
            OutputFormat::Table => print(&self.to_table()),
            OutputFormat::Json => print_json(&self.to_json()),
        }
    }
}

/// Formats a JSON value as a table cell. Null becomes a dash, and an array a comma-separated list.
fn format_cell(cell: &Value) -> String {
    match cell {
        Value::Null => "-".to_owned(),
        Value::String(text) => escape_control_chars(text),
        Value::Array(items) => items.iter().map(format_cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Makes text safe to print as one line on a terminal: control characters become the escapes of
/// JSON.
pub(crate) fn escape_control_chars(text: &str) -> String {
    forms::text::escape_controls(text).into_owned()
}

/// Quotes text, if necessary, so that a shell takes it as one word. It is for commands that people
/// copy.
pub(crate) fn shell_quote(text: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "_-+=.,:/@".contains(character);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", escape_control_chars(text).replace('\'', r"'\''"))
    }
}

/// Writes bytes that a client has chosen. A pipe gets them as they are, and a terminal gets control
/// characters as text.
pub(crate) struct EscapingWriter<'a> {
    pub(crate) inner: &'a mut dyn Write,
    pub(crate) is_terminal: bool,
}

impl Write for EscapingWriter<'_> {
    /// Escapes control characters if the output is a terminal, so that client data cannot control
    /// it. A pipe or a file gets the bytes unchanged.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_terminal {
            self.inner.write_all(
                forms::text::escape_controls_multiline(&String::from_utf8_lossy(bytes)).as_bytes(),
            )?;
        } else {
            self.inner.write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Prints text to standard output, with control characters escaped. JSON keeps its meaning.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(forms::text::escape_controls_multiline(text).as_bytes())?;
    out.flush()
}

/// Prints a line in a colour, given by its ANSI number.
#[cfg(feature = "registry")]
pub(crate) fn print_coloured(colour: Option<u8>, line: &str) -> io::Result<()> {
    let line = forms::text::escape_controls_multiline(line);
    writeln!(io::stdout(), "\x1b[{}m{line}\x1b[0m", colour.unwrap_or(0))
}

/// Clears the terminal with the next [`print`].
pub(crate) fn clear_screen() -> io::Result<()> {
    io::stdout().write_all(b"\x1b[H\x1b[J")
}

/// Prints `value` if the format is JSON, and `text` otherwise.
pub(crate) fn print_json_or_text(
    format: OutputFormat,
    value: &Value,
    text: &str,
) -> io::Result<()> {
    match format {
        OutputFormat::Json => print_json(value),
        OutputFormat::Table => print(text),
    }
}

/// Prints one JSON document to standard output.
pub(crate) fn print_json(value: &Value) -> io::Result<()> {
    print(&format!("{value:#}\n"))
}

/// Formats a size in decimal units, such as `1.50 MB`.
pub(crate) fn format_size(bytes: u64) -> String {
    indicatif::DecimalBytes(bytes).to_string()
}

/// Creates a progress bar that counts records, up to `total` if that is known. It appears on
/// standard error, only on a terminal, and disappears when it is dropped.
pub(crate) fn record_progress_bar(total: Option<u64>) -> ProgressBar {
    progress_bar(
        total,
        [
            "{bar:30} {percent}% {human_pos} records, {per_sec:0}, {eta} left",
            "{spinner} {human_pos} records, {per_sec:0}, {elapsed}",
        ],
    )
}

/// Creates a progress bar that counts bytes, up to `total` if that is known. It appears on standard
/// error, only on a terminal, and disappears when it is dropped.
pub(crate) fn byte_progress_bar(total: Option<u64>) -> ProgressBar {
    progress_bar(
        total,
        [
            "{bar:30} {percent}% {bytes_per_sec} {eta} left",
            "{spinner} {bytes}, {bytes_per_sec}, {elapsed}",
        ],
    )
}

fn progress_bar(total: Option<u64>, [bar_template, spinner_template]: [&str; 2]) -> ProgressBar {
    let style = ProgressStyle::with_template(if total.is_some() {
        bar_template
    } else {
        spinner_template
    });
    ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr())
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// Formats a count with commas between thousands.
pub(crate) fn format_count(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Rows, format_count};

    #[test]
    fn thousands_are_separated() {
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (1_234_567, "1,234,567"),
        ] {
            assert_eq!(format_count(number), text);
        }
    }

    #[test]
    fn rows_print_as_table_and_json() {
        let mut rows = Rows::new(&["name", "in sync"]);
        rows.push([json!("a long name"), json!([1, 2])]);
        rows.push([json!("b"), json!(null)]);
        assert_eq!(
            rows.to_table(),
            "NAME         IN SYNC\na long name  1,2\nb            -\n"
        );
        assert_eq!(
            rows.to_json(),
            json!([{"name": "a long name", "in_sync": [1, 2]}, {"name": "b", "in_sync": null}])
        );
    }
}
