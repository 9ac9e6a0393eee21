//! Log lines on standard error: coloured on a terminal, plain elsewhere, or JSON by a setting.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::failure::Failure;
use crate::output;

/// Logging starts before the settings are read, so its format can change.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Chooses the format of all further lines.
pub(crate) fn set_json(is_json: bool) {
    IS_JSON.store(is_json, Ordering::Relaxed);
}

/// Starts logging with a filter, or with the command's default level.
pub(crate) fn start(filter: Option<&str>, default_level: &str) -> Result<(), Failure> {
    let text = filter.unwrap_or(default_level);
    let filter: Targets = with_quiet(&with_moved(text)).parse().map_err(|error| {
        Failure::usage(format!(
            "--log-level (or WALSER_LOG) '{text}' is not a filter: {error}; \
             give error, warn, info, debug, trace or TARGET=LEVEL with commas between"
        ))
    })?;

    let lines = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(output::has_colour(std::io::stderr().is_terminal()))
        .event_format(LogFormat(Format::default()));
    tracing_subscriber::registry().with(filter).with(lines).init();
    Ok(())
}

/// Adds `openraft=off` to a log filter, unless the filter names that library. It logs an error ten times a second while a node is away,
/// and the quorum itself reports what matters.
fn with_quiet(filter: &str) -> String {
    const CHATTY: &str = "openraft";
    if filter.contains(CHATTY) { filter.to_owned() } else { format!("{CHATTY}=off,{filter}") }
}

/// The targets of release 0.3.0 whose lines have moved, each with its new targets.
const MOVED: [(&str, &[&str]); 3] = [
    (
        "walser_gateway",
        &[
            "walser_amqp::driver",
            "walser_mqtt::driver",
            "walser_mqtt::session",
            "walser_nats::driver",
            "walser_notify::driver::sender",
            "walser_rocketmq::driver",
        ],
    ),
    ("walser_drivers", &["walser_notify::driver::shards", "walser_schema_registry::driver"]),
    ("walser_stomp", &["walser_amqp::stomp"]),
];

/// Extends a log filter, so that the level of each old target in [`MOVED`] also applies to its new targets. Skips a new target if the
/// filter names its crate.
fn with_moved(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for (target, level) in filter.split(',').filter_map(|it| it.split_once('=')) {
        let moved = MOVED.iter().filter(|(old, _)| *old == target).flat_map(|(_, new)| *new);
        let unnamed = moved
            .filter(|new| new.split_once("::").is_some_and(|(name, _)| !filter.contains(name)));
        directives.extend(unnamed.map(|new| format!("{new}={level}")));
    }
    directives.join(",")
}

/// Formats log lines as text, or as JSON once [`set_json`] has asked for that.
struct LogFormat(Format);

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut line: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        if !IS_JSON.load(Ordering::Relaxed) {
            return self.0.format_event(context, line, event);
        }

        let mut fields = JsonFields(Map::new());
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        fields.add("time", time);
        fields.add("level", event.metadata().level().as_str());
        fields.add("module", event.metadata().target());
        event.record(&mut fields);
        writeln!(line, "{}", Value::Object(fields.0))
    }
}

struct JsonFields(Map<String, Value>);

impl JsonFields {
    /// Adds a field. If its name is taken, the name gets an underscore at its end.
    fn add(&mut self, name: &str, value: impl Into<Value>) {
        let suffix = if self.0.contains_key(name) { "_" } else { "" };
        self.0.insert([name, suffix].concat(), value.into());
    }
}

impl Visit for JsonFields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.add(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field.name(), value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field.name(), value);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_old_target_reaches_its_moved_lines() {
        assert_eq!(
            super::with_moved("warn,walser_stomp=debug"),
            "warn,walser_stomp=debug,walser_amqp::stomp=debug"
        );
        assert_eq!(
            super::with_moved("walser_amqp=off,walser_stomp=debug"),
            "walser_amqp=off,walser_stomp=debug"
        );
    }
}
