//! What has happened in a run: its lines, its counters, and the hash that shows whether two runs
//! are the same.
//!
//! Any panic fails the run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow};
use broker::METADATA_DIR;
use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Counters of rare code paths, each with a part of the line that a node logs there.
const COUNTED_LOG_LINES: &[(&str, &str)] = &[
    ("demotions", "and is demoted"),
    ("frees", "freed records that no reader needs"),
    ("hung_disks", "has sent its clients to"),
    ("moves", "the balancer moves replicas"),
    ("old_folders", "this data directory is older"),
    ("repairs", "repaired damaged records"),
    ("elections", "stands for election"),
    ("replays", "journal replayed"),
    ("takeovers", "others take over its partitions"),
    (
        "truncations",
        "removed records that the leader does not have",
    ),
];

/// Counters of rare code paths that log nothing, each with parts of the name that a file gets
/// there.
const COUNTED_FILE_NAMES: &[(&str, &[&str])] = &[
    ("compactions", &[".log.swap"]),
    ("snapshots", &[METADATA_DIR, ".snapshot"]),
    ("uploads", &["/bucket/", ".batches"]),
];

/// Parts of the ERROR lines that report lost data. They fail the run even on a node with a bad
/// disk.
const DATA_LOSS_ERRORS: &[&str] = &[
    "are not delivered",
    "the leader lacks",
    "the leader does not have",
    "of a coordinator are damaged",
    "has its id",
];

#[derive(Default)]
struct History {
    is_printed: bool,
    now: Duration,
    /// The host that runs.
    host: usize,
    /// The worst unexpected ERROR line that this host has logged in its tick.
    error: Option<String>,
    expected_errors: BTreeSet<&'static str>,
    hash: DefaultHasher,
    counters: BTreeMap<&'static str, u64>,
}

static HISTORY: LazyLock<Mutex<History>> = LazyLock::new(Mutex::default);

/// What a run prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Verdict,
    History,
}

/// Captures the log of all nodes, and makes any panic fail the run. With `Output::History`, each
/// event is printed too.
pub(crate) fn init(output: Output) {
    HISTORY.lock().is_printed = output == Output::History;

    let filter = std::env::var("WALSER_LOG").unwrap_or_else(|_| "info".to_owned());
    let filter: Targets = format!("openraft=off,{filter}")
        .parse()
        .expect("WALSER_LOG is a filter");
    tracing_subscriber::registry()
        .with(filter)
        .with(LogCapture)
        .init();

    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        exit_with(Err(anyhow!("{panic}")));
    }));
}

/// Prints the result of the simulation as the last line, and ends the process. A run that has
/// passed also prints its counters, and the hash that shows whether two runs of a seed were the
/// same.
pub(crate) fn exit_with(verdict: Result<()>) -> ! {
    let History {
        now,
        hash,
        counters,
        ..
    } = &*HISTORY.lock();
    if let Err(error) = verdict {
        print(&format!(
            "failed at {:.3} s: {}",
            now.as_secs_f64(),
            format!("{error:#}").replace('\n', " ")
        ));
        std::process::exit(1);
    }

    let counts = Vec::from_iter(
        counters
            .iter()
            .map(|(name, count)| format!("{name}={count}")),
    );
    print(&format!(
        "passed with hash {:016x}: seconds={} {}",
        hash.finish(),
        now.as_secs(),
        counts.join(" ")
    ));
    std::process::exit(0);
}

/// Records which host runs from now on, and the virtual time.
pub(crate) fn set_running_host(host: usize, now: Duration) {
    let mut history = HISTORY.lock();
    history.host = host;
    history.now = now;
}

pub(crate) fn running_host() -> usize {
    HISTORY.lock().host
}

/// Prints a line with the virtual time and the running host, if the history is printed.
pub(crate) fn log(line: &str) {
    let History {
        is_printed,
        now,
        host,
        ..
    } = *HISTORY.lock();
    if is_printed {
        print(&format!("{:8.3} {host} {line}", now.as_secs_f64()));
    }
}

/// Prints a line. Ends the process if stdout is closed, as by `head`.
pub(crate) fn print(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(1);
    }
}

/// Allows every node to log an error with this text, from now on.
pub(crate) fn expect_error(text: &'static str) {
    HISTORY.lock().expected_errors.insert(text);
}

pub(crate) fn is_data_loss(line: &str) -> bool {
    DATA_LOSS_ERRORS.iter().any(|part| line.contains(part))
}

/// Forgets the last unexpected error, unless it reports lost data.
pub(crate) fn excuse_error() {
    HISTORY.lock().error.take_if(|line| !is_data_loss(line));
}

pub(crate) fn take_error() -> Option<String> {
    HISTORY.lock().error.take()
}

/// Counts a compaction, a metadata snapshot or an upload, if `path`, the new name of a file, shows
/// one.
pub(crate) fn record_rename(path: &Path) {
    let path = path.to_string_lossy();
    tracing::trace!("{path} is in place");
    if let Some((name, _)) = COUNTED_FILE_NAMES
        .iter()
        .find(|(_, parts)| parts.iter().all(|part| path.contains(part)))
    {
        increment(name);
    }
}

pub(crate) fn increment(name: &'static str) {
    *HISTORY.lock().counters.entry(name).or_default() += 1;
}

/// Adds a value and the virtual time to the hash of the run.
pub(crate) fn add_to_hash(value: impl Hash) {
    let History { now, hash, .. } = &mut *HISTORY.lock();
    now.hash(hash);
    value.hash(hash);
}

/// Receives the log of all nodes.
struct LogCapture;

impl<S: Subscriber> Layer<S> for LogCapture {
    /// Adds a node's log line to the history, counts it if it shows a rare code path, and keeps it
    /// if it is an unexpected error.
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        let mut line = level.to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        log(&line);

        if let Some((counter, _)) = COUNTED_LOG_LINES
            .iter()
            .find(|(_, text)| line.contains(text))
        {
            increment(counter);
        }
        if level == Level::ERROR
            && !HISTORY
                .lock()
                .expected_errors
                .iter()
                .any(|text| line.contains(text))
        {
            let error = &mut HISTORY.lock().error;
            // The first error is kept, unless a later one reports lost data.
            if error.is_none() || is_data_loss(&line) {
                *error = Some(line);
            }
        }
    }
}
