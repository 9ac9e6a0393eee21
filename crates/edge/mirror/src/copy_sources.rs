//! Copies the source's record of which topics hold copies of others. A Walser source applies the
//! deny ACLs of a topic to its dead letters and retries, and their mirrors have to do the same.

use client::Connection;
use gateway::admin::{self, AdminRequest};
use insight::access::CopySources;
use insight::request::InsightRequest;
use metadata::mirrors::Mirror;

use crate::limits::SOURCE_WAIT;
use crate::mirrors::MirrorService;
use crate::patterns;

/// Asks a Walser source which topics have sent copies of their records, such as dead letters and
/// retries, to the mirrored topics. Records that here, so that the deny ACLs of the original topic
/// also cover those copies in this cluster.
pub(crate) async fn sync_copy_sources(
    mirrors: &MirrorService,
    mirror: &Mirror,
    connection: &Connection,
) -> Result<(), String> {
    // Kafka keeps no such record.
    if connection.versions().feature(wire::WALSER).is_none() {
        return Ok(());
    }

    let response = connection
        .send_node_request(InsightRequest::Copies.encode(), SOURCE_WAIT)
        .await;
    let copies: CopySources =
        match admin::decode_response(&response.map_err(|error| error.to_string())?) {
            // An older Walser does not know the request.
            Err(error) if error.is(gateway::Kind::Unsupported) => return Ok(()),
            outcome => outcome.map_err(|error| error.message)?,
        };

    for (target, sources) in copies {
        if patterns::selects_topic(&mirror.choice, &target) {
            for source in sources {
                let protected = mirrors.node().protect_copies(&source, &target).await;
                protected.map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}
