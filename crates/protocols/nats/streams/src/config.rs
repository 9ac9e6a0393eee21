//! The configurations of streams and consumers, with nats-server's fields and defaults.
//!
//! Durations are nanoseconds, and -1 is no limit.

pub(crate) mod consumer;
pub(crate) mod stream;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::errors::{ApiError, ErrorKind};
use crate::json;
use crate::limits::CONFIG_BYTES_MAX;
use crate::time::NANOS_PER_MS;

/// The shortest age, window or heartbeat.
const SHORTEST_PERIOD: i64 = 100 * NANOS_PER_MS;

/// The value of a limit, if it has one.
pub(crate) fn limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok().filter(|value| *value > 0)
}

/// Writes a missing limit as -1.
fn normalize_limit(value: &mut i64) {
    if *value <= 0 {
        *value = -1;
    }
}

/// Whether a name is one token of a subject, and no path.
fn is_valid_name(name: &str) -> bool {
    subjects::is_valid_subject(name) && !name.contains(['.', '*', '>', '/', '\\'])
}

/// Rejects the first unknown setting that asks for anything, and drops the others.
fn refuse_unsupported(settings: &mut Map<String, Value>, kind: ErrorKind) -> Result<(), ApiError> {
    if let Some(name) = json::first_requested(settings) {
        return Err(kind.because(format_args!("Walser does not support the setting {name}")));
    }
    settings.clear();
    Ok(())
}

/// Drops what nats-server has added to a configuration that was copied from it.
fn drop_server_metadata(metadata: &mut BTreeMap<String, String>) {
    metadata.retain(|key, _| !key.starts_with("_nats."));
}

fn to_json(config: &impl Serialize) -> String {
    // All keys are text, so this cannot fail.
    serde_json::to_string(config).unwrap_or_default()
}

fn check_size(config: &impl Serialize, kind: ErrorKind) -> Result<(), ApiError> {
    kind.ensure_because(
        to_json(config).len() <= CONFIG_BYTES_MAX,
        format_args!("a configuration has at most {CONFIG_BYTES_MAX} bytes"),
    )
}
