//! Prints to standard output: tables for people, JSON for programs.
//!
//! Clients choose many of the names that appear here. No control character of theirs reaches the terminal.

use std::io::{self, Write};

use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;

use crate::cli::values::OutputFormat;

/// Whether to use colour: on a terminal, unless `NO_COLOR` is set.
pub(crate) fn has_colour(is_terminal: bool) -> bool {
    is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// This program as it was called, so that printed commands can be copied.
pub(crate) fn program() -> String {
    let called = std::env::args().next().unwrap_or_default();
    if called.contains('/') { called } else { "walser".to_owned() }
}

/// Rows of a table with named columns.
#[derive(Debug)]
pub(crate) struct Rows {
    columns: &'static [&'static str],
    rows: Vec<Vec<Value>>,
}

impl Rows {
    pub(crate) fn new(columns: &'static [&'static str]) -> Rows {
        Rows { columns, rows: Vec::new() }
    }

    pub(crate) fn push<const N: usize>(&mut self, cells: [Value; N]) {
        debug_assert_eq!(N, self.columns.len());
        self.rows.push(cells.into());
    }

    /// Leaves out the last column if no row has a value there.
    pub(crate) fn drop_last_column_if_empty(&mut self) {
        let is_empty = self.rows.iter().all(|row| row.last().is_some_and(Value::is_null));
        if is_empty && let Some((_, columns)) = self.columns.split_last() {
            self.columns = columns;
            self.rows.iter_mut().for_each(|row| row.truncate(columns.len()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The rows as an array of objects.
    pub(crate) fn json(&self) -> Value {
        let object = |row: &Vec<Value>| {
            let pairs = self.columns.iter().zip(row);
            Value::Object(
                pairs.map(|(name, cell)| (name.replace(' ', "_"), cell.clone())).collect(),
            )
        };
        Value::Array(self.rows.iter().map(object).collect())
    }

    /// The rows as a table: two spaces between columns, column names in capitals.
    pub(crate) fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(self.columns.iter().map(|name| name.to_uppercase()));
        for row in &self.rows {
            table.add_row(row.iter().map(cell_text));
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
            OutputFormat::Table => print(&self.table()),
            OutputFormat::Json => print_json(&self.json()),
        }
    }
}

fn cell_text(cell: &Value) -> String {
    match cell {
        Value::Null => "-".to_owned(),
        Value::String(text) => harmless(text),
        Value::Array(items) => items.iter().map(cell_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Makes text safe to print as one line on a terminal: control characters become the escapes of JSON.
pub(crate) fn harmless(text: &str) -> String {
    forms::text::harmless(text).into_owned()
}

/// Quotes text, if necessary, so that a shell takes it as one word. It is for commands that people copy.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-+=.,:/@".contains(it);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", harmless(text).replace('\'', r"'\''"))
    }
}

/// Writes bytes that a client has chosen. A pipe gets them as they are, and a terminal gets control characters as text.
pub(crate) struct EscapingWriter<'a> {
    pub(crate) out: &'a mut dyn Write,
    pub(crate) is_terminal: bool,
}

impl Write for EscapingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_terminal {
            self.out.write_all(
                forms::text::harmless_lines(&String::from_utf8_lossy(bytes)).as_bytes(),
            )?;
        } else {
            self.out.write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Prints text to standard output. JSON keeps its meaning.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(forms::text::harmless_lines(text).as_bytes())?;
    out.flush()
}

/// Prints a line in a colour, given by its ANSI number.
#[cfg(feature = "registry")]
pub(crate) fn print_in(colour: Option<u8>, line: &str) -> io::Result<()> {
    let line = forms::text::harmless_lines(line);
    writeln!(io::stdout(), "\x1b[{}m{line}\x1b[0m", colour.unwrap_or(0))
}

/// Clears the terminal with the next [`print`].
pub(crate) fn clear_screen() -> io::Result<()> {
    io::stdout().write_all(b"\x1b[H\x1b[J")
}

/// Prints `value` if the format is JSON, and `text` otherwise.
pub(crate) fn report(format: OutputFormat, value: &Value, text: &str) -> io::Result<()> {
    match format {
        OutputFormat::Json => print_json(value),
        OutputFormat::Table => print(text),
    }
}

/// Prints one JSON document to standard output.
pub(crate) fn print_json(value: &Value) -> io::Result<()> {
    print(&format!("{value:#}\n"))
}

/// A size in decimal units, such as `1.50 MB`.
pub(crate) fn size(bytes: u64) -> String {
    indicatif::DecimalBytes(bytes).to_string()
}

/// A bar on standard error that counts records. It appears only on a terminal, and goes when it is dropped.
pub(crate) fn progress(total: Option<u64>) -> ProgressBar {
    bar(
        total,
        [
            "{bar:30} {percent}% {human_pos} records, {per_sec:0}, {eta} left",
            "{spinner} {human_pos} records, {per_sec:0}, {elapsed}",
        ],
    )
}

/// A bar on standard error that counts bytes. It appears only on a terminal, and goes when it is dropped.
pub(crate) fn progress_in_bytes(total: Option<u64>) -> ProgressBar {
    bar(
        total,
        [
            "{bar:30} {percent}% {bytes_per_sec} {eta} left",
            "{spinner} {bytes}, {bytes_per_sec}, {elapsed}",
        ],
    )
}

fn bar(total: Option<u64>, [with_total, without]: [&str; 2]) -> ProgressBar {
    let style = ProgressStyle::with_template(if total.is_some() { with_total } else { without });
    ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr())
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

/// A number with commas between thousands.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Rows, thousands};

    #[test]
    fn thousands_are_separated() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(thousands(number), text);
        }
    }

    #[test]
    fn rows_print_as_table_and_json() {
        let mut rows = Rows::new(&["name", "in sync"]);
        rows.push([json!("a long name"), json!([1, 2])]);
        rows.push([json!("b"), json!(null)]);
        assert_eq!(rows.table(), "NAME         IN SYNC\na long name  1,2\nb            -\n");
        assert_eq!(
            rows.json(),
            json!([{"name": "a long name", "in_sync": [1, 2]}, {"name": "b", "in_sync": null}])
        );
    }
}
