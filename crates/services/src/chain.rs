//! Finds calls that would wait for themselves.
//!
//! `Walser-Chain` lists the actors that wait for a call, with spaces between them. Each is named by the filter of the
//! subjects that reach it. The chain belongs to the task of a handler, so it goes with every request of that task, on any
//! bus. A task that the handler spawns starts without one.

use subjects::headers;

use crate::error::Error;

tokio::task_local! {
    static CHAIN: String;
}

/// Runs a handler with the call chain in the headers `block`, extended by `own_filter`, which names the handler's actor.
pub(crate) fn within<F: Future>(
    block: &[u8],
    own_filter: Option<&str>,
    handler: F,
) -> impl Future<Output = F::Output> + use<F> {
    let waiting = headers::get(block, headers::CHAIN).into_iter().chain(own_filter);
    CHAIN.scope(Vec::from_iter(waiting).join(" "), handler)
}

/// The call chain to send with a request of the current task, if it has one. Fails if an actor in the chain would get the request.
pub(crate) fn towards(subject: &str) -> Result<Option<String>, Error> {
    let chain = CHAIN.try_with(String::clone).unwrap_or_default();
    if chain.split_whitespace().any(|it| subjects::matches(it, subject)) {
        return Err(Error::Cycle(subject.to_owned()));
    }
    Ok(Some(chain).filter(|it| !it.is_empty()))
}
