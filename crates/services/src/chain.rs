//! Finds calls that would wait for themselves.
//!
//! `Walser-Chain` lists the actors that wait for a call, with spaces between them. Each is named by
//! the filter of the subjects that reach it. The chain belongs to the task of a handler, so it goes
//! with every request of that task, on any bus. A task that the handler spawns starts without one.

use subjects::headers;

use crate::error::Error;

tokio::task_local! {
    static CHAIN: String;
}

/// Runs a handler with a task-local call chain, which detects actors that would wait for
/// themselves. The chain is that of the call's `header_block`, extended by `actor_filter`, the
/// subject filter of the handler's actor.
pub(crate) fn with_call_chain<F: Future>(
    header_block: &[u8],
    actor_filter: Option<&str>,
    handler: F,
) -> impl Future<Output = F::Output> + use<F> {
    let waiting_actors = headers::get(header_block, headers::CHAIN)
        .into_iter()
        .chain(actor_filter);
    CHAIN.scope(Vec::from_iter(waiting_actors).join(" "), handler)
}

/// The call chain to send with a request of the current task, if it has one. Fails if an actor in
/// the chain would get the request.
pub(crate) fn chain_for_request(subject: &str) -> Result<Option<String>, Error> {
    let chain = CHAIN.try_with(String::clone).unwrap_or_default();
    if chain
        .split_whitespace()
        .any(|filter| subjects::matches(filter, subject))
    {
        return Err(Error::Cycle(subject.to_owned()));
    }
    Ok(Some(chain).filter(|chain| !chain.is_empty()))
}
