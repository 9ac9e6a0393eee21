//! Log lines on standard error: coloured on a terminal, plain elsewhere, or JSON by a setting.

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

/// Writes all further log lines as JSON.
pub(crate) fn switch_to_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

/// Installs the global logger, which writes to standard error. `filter` comes from `--log-level`,
/// and `default_level` applies without it.
pub(crate) fn init(filter: Option<&str>, default_level: &str) -> Result<(), Failure> {
    let text = filter.unwrap_or(default_level);
    let filter: Targets = silence_openraft(&add_renamed_targets(text))
        .parse()
        .map_err(|error| {
            Failure::usage(format!(
                "--log-level (or WALSER_LOG) '{text}' is not a filter: {error}; \
             give error, warn, info, debug, trace or TARGET=LEVEL with commas between"
            ))
        })?;

    let stderr_layer = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(output::should_use_colour(&std::io::stderr()))
        .event_format(LogFormat(Format::default()));
    tracing_subscriber::registry()
        .with(filter)
        .with(stderr_layer)
        .init();
    Ok(())
}

/// Adds `openraft=off` to a log filter, unless the filter names that library. It logs an error ten
/// times a second while a node is down, and Walser's metadata quorum itself reports what matters.
fn silence_openraft(filter: &str) -> String {
    const RAFT_TARGET: &str = "openraft";
    if filter.contains(RAFT_TARGET) {
        filter.to_owned()
    } else {
        format!("{RAFT_TARGET}=off,{filter}")
    }
}

/// The log targets of release 0.3.0 whose code has moved, each with its new targets.
const RENAMED_TARGETS: [(&str, &[&str]); 3] = [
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
    (
        "walser_drivers",
        &[
            "walser_notify::driver::shards",
            "walser_schema_registry::driver",
        ],
    ),
    ("walser_stomp", &["walser_amqp::stomp"]),
];

/// Keeps log filters of older releases working: the level of each old target in [`RENAMED_TARGETS`]
/// also applies to its new targets. Skips a new target if the filter already names its crate.
fn add_renamed_targets(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for (target, level) in filter
        .split(',')
        .filter_map(|directive| directive.split_once('='))
    {
        let new_targets = RENAMED_TARGETS
            .iter()
            .filter(|(old, _)| *old == target)
            .flat_map(|(_, new)| *new);
        let unmentioned_targets = new_targets.filter(|new| {
            new.split_once("::")
                .is_some_and(|(crate_name, _)| !filter.contains(crate_name))
        });
        directives.extend(unmentioned_targets.map(|new| format!("{new}={level}")));
    }
    directives.join(",")
}

/// Formats log lines as text, or as JSON after [`switch_to_json`].
struct LogFormat(Format);

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    /// Writes one log event: in the default text format, or as a JSON object if JSON logging is on.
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
            super::add_renamed_targets("warn,walser_stomp=debug"),
            "warn,walser_stomp=debug,walser_amqp::stomp=debug"
        );
        assert_eq!(
            super::add_renamed_targets("walser_amqp=off,walser_stomp=debug"),
            "walser_amqp=off,walser_stomp=debug"
        );
    }
}
