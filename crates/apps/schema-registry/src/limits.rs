//! The limits that are no settings.

use std::time::Duration;

/// How long a producer or a search waits for the schema registry.
pub(crate) const REGISTRY_WAIT: Duration = Duration::from_secs(3);

/// Threads that parse and compare schemas. Further calls wait.
#[cfg(feature = "schemas")]
pub(crate) const PARSERS_MAX: usize = 2;

/// Calls with a schema at a time. Each may hold 20 MiB of other schemas. Further ones wait.
#[cfg(feature = "schemas")]
pub(crate) const SUBMISSIONS_MAX: usize = 8;
