//! Raises the limit on open files and sockets.
//!
//! The soft limit is usually 1024, for the sake of programs that use `select`. Walser does not, so
//! it raises the limit as far as this user may.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit, and logs whether that is enough for
/// `max_connections`.
pub(crate) fn raise_open_file_limit(max_connections: usize) {
    let before = getrlimit(Resource::Nofile);
    let set_soft_limit = |current| {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current,
                maximum: before.maximum,
            },
        )
    };
    // macOS has no hard limit, but refuses a soft one beyond a setting of its kernel. This is the
    // second attempt for that case.
    let fallback = before.current.max(Some(10_240));
    if before.current != before.maximum
        && let Err(error) = set_soft_limit(before.maximum).or_else(|_| set_soft_limit(fallback))
    {
        tracing::warn!(%error, "the limit on open files cannot be raised");
    }

    let now = getrlimit(Resource::Nofile).current;
    let format_limit =
        |limit: Option<u64>| limit.map_or("none".to_owned(), |limit| limit.to_string());
    // At debug level, because a refused start should print only its reason.
    tracing::debug!(
        before = format_limit(before.current),
        now = format_limit(now),
        "limit on open files"
    );

    let max_connections = u64::try_from(max_connections).unwrap_or(u64::MAX);
    if now.is_some_and(|now| now < max_connections) {
        tracing::debug!(
            connections = max_connections,
            "fewer files may be open than max.connections; connections beyond that wait unaccepted"
        );
    }
}
