//! Copies the source's record of which topics hold copies of others. A Walser source applies the deny ACLs of a topic to its dead letters
//! and retries, and their mirrors have to do the same.

use client::Connection;
use gateway::admin::{self, AdminRequest};
use insight::access::Copies;
use insight::request::InsightRequest;
use metadata::mirrors::Mirror;

use crate::limits::SOURCE_WAIT;
use crate::mirrors::Mirrors;
use crate::patterns;

/// Asks a node of the source which topics have sent copies to the mirror's topics, and records that here.
pub(crate) async fn follow(
    mirrors: &Mirrors,
    mirror: &Mirror,
    connection: &Connection,
) -> Result<(), String> {
    if connection.versions().feature(wire::WALSER).is_none() {
        return Ok(());
    }

    let answer = connection.ask_node(InsightRequest::Copies.encode(), SOURCE_WAIT).await;
    let copies: Copies = match admin::read(&answer.map_err(|error| error.to_string())?) {
        Err(error) if error.is(gateway::Kind::Unsupported) => return Ok(()),
        outcome => outcome.map_err(|error| error.message)?,
    };

    for (target, sources) in copies {
        if patterns::has_topic(&mirror.choice, &target) {
            for source in sources {
                let protected = mirrors.node().protect_copies(&source, &target).await;
                protected.map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}
