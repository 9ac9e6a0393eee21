//! What has happened in a run: its lines, its counters, and the hash that shows whether two runs are the same.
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

/// Rare paths, each with a part of the line that a node logs there.
const PATHS: &[(&str, &str)] = &[
    ("demotions", "and is demoted"),
    ("frees", "freed records that no reader needs"),
    ("hung_disks", "has sent its clients to"),
    ("moves", "the balancer moves replicas"),
    ("old_folders", "this data directory is older"),
    ("repairs", "repaired damaged records"),
    ("elections", "stands for election"),
    ("replays", "journal replayed"),
    ("takeovers", "others take over its partitions"),
    ("truncations", "removed records that the leader does not have"),
];

/// Rare paths that log nothing, each with parts of the name that a file gets there.
const FILES: &[(&str, &[&str])] = &[
    ("compactions", &[".log.swap"]),
    ("snapshots", &[METADATA_DIR, ".snapshot"]),
    ("uploads", &["/bucket/", ".batches"]),
];

/// Parts of the ERROR lines that one bad disk does not excuse.
const LOSSES: &[&str] = &[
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
    /// The worst ERROR line of its tick.
    error: Option<String>,
    excused: BTreeSet<&'static str>,
    hash: DefaultHasher,
    counters: BTreeMap<&'static str, u64>,
}

static HISTORY: LazyLock<Mutex<History>> = LazyLock::new(Mutex::default);

pub(crate) fn begin(is_printed: bool) {
    HISTORY.lock().is_printed = is_printed;

    let filter = std::env::var("WALSER_LOG").unwrap_or_else(|_| "info".to_owned());
    let filter: Targets = format!("openraft=off,{filter}").parse().expect("WALSER_LOG is a filter");
    tracing_subscriber::registry().with(filter).with(Lines).init();

    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        end(Err(anyhow!("{panic}")));
    }));
}

/// Prints the verdict as the last line, and ends the process.
pub(crate) fn end(verdict: Result<()>) -> ! {
    let History { now, hash, counters, .. } = &*HISTORY.lock();
    if let Err(error) = verdict {
        print(&format!(
            "failed at {:.3} s: {}",
            now.as_secs_f64(),
            format!("{error:#}").replace('\n', " ")
        ));
        std::process::exit(1);
    }

    let counts = Vec::from_iter(counters.iter().map(|(name, count)| format!("{name}={count}")));
    print(&format!(
        "passed with hash {:016x}: seconds={} {}",
        hash.finish(),
        now.as_secs(),
        counts.join(" ")
    ));
    std::process::exit(0);
}

/// Notes which host runs from now on.
pub(crate) fn switch_to(host: usize, now: Duration) {
    let mut history = HISTORY.lock();
    history.host = host;
    history.now = now;
}

pub(crate) fn running_host() -> usize {
    HISTORY.lock().host
}

pub(crate) fn note(line: &str) {
    let History { is_printed, now, host, .. } = *HISTORY.lock();
    if is_printed {
        print(&format!("{:8.3} {host} {line}", now.as_secs_f64()));
    }
}

/// A reader such as `head` may have gone.
pub(crate) fn print(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(1);
    }
}

/// Allows every node to log an error with this text, from now on.
pub(crate) fn excuse(text: &'static str) {
    HISTORY.lock().excused.insert(text);
}

pub(crate) fn reports_loss(line: &str) -> bool {
    LOSSES.iter().any(|part| line.contains(part))
}

pub(crate) fn take_error() -> Option<String> {
    HISTORY.lock().error.take()
}

/// Notes that a file has got a new name.
pub(crate) fn note_file(path: &Path) {
    let path = path.to_string_lossy();
    tracing::trace!("{path} is in place");
    if let Some((name, _)) =
        FILES.iter().find(|(_, parts)| parts.iter().all(|part| path.contains(part)))
    {
        count(name);
    }
}

pub(crate) fn count(name: &'static str) {
    *HISTORY.lock().counters.entry(name).or_default() += 1;
}

/// Adds something to the hash, with the time.
pub(crate) fn digest(what: impl Hash) {
    let History { now, hash, .. } = &mut *HISTORY.lock();
    now.hash(hash);
    what.hash(hash);
}

/// Takes the log of all nodes.
struct Lines;

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        let mut line = level.to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            _ = match field.name() {
                "message" => write!(line, " {value:?}"),
                name => write!(line, " {name}={value:?}"),
            };
        });
        note(&line);

        if let Some((path, _)) = PATHS.iter().find(|(_, text)| line.contains(text)) {
            count(path);
        }
        if level == Level::ERROR && !HISTORY.lock().excused.iter().any(|text| line.contains(text)) {
            let error = &mut HISTORY.lock().error;
            if error.is_none() || reports_loss(&line) {
                *error = Some(line);
            }
        }
    }
}
