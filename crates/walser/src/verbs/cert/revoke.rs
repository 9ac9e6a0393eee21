//! `walser cert revoke` and `walser cert revoked`. Unlike the other verbs of `walser cert`, they
//! talk to a running cluster.

use std::collections::BTreeMap;
use std::path::Path;

use broker::access::limits::KEY_ID_DIGITS;
use env::Env;
use gateway::CertificateRequest;
use serde_json::json;

use super::files;
use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::NodeClient;

/// A key that is to be revoked.
struct CertificateKey {
    id: String,
    /// Empty if the operator has given only the id.
    subject: String,
}

/// Revokes a certificate's key in the running cluster. `target` is the id of the key, or a file
/// with the certificate.
pub(super) async fn revoke(
    env: &Env,
    target: &str,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let CertificateKey { id, subject } = find_key(env, target)?;
    let result = json!({"key": id, "subject": subject});
    let text = format!("revoked the key {id}\n");

    let node = NodeClient::connect(connection).await?;
    node.call_admin::<()>(CertificateRequest::Revoke { id, subject })
        .await?;
    Ok(output::print_json_or_text(
        connection.output,
        &result,
        &text,
    )?)
}

/// Prints the revoked certificate keys, each with the subject of its certificate.
pub(super) async fn list(connection: &ConnectionArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(connection).await?;
    let keys: BTreeMap<String, String> = node.call_admin(CertificateRequest::ListRevoked).await?;

    let mut rows = Rows::new(&["key", "subject"]);
    for (id, subject) in keys {
        rows.push([json!(id), json!(subject)]);
    }
    Ok(rows.print(connection.output)?)
}

/// Resolves the key to revoke. `target` is the id of a key if it looks like one, and otherwise a
/// file whose first certificate has the key. Rejects the certificate of a CA.
fn find_key(env: &Env, target: &str) -> Result<CertificateKey, Failure> {
    let id = target.trim().to_ascii_lowercase();
    if id.len() == KEY_ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(CertificateKey {
            id,
            subject: String::new(),
        });
    }

    match files::read_certificates(env, Path::new(target))?
        .into_iter()
        .next()
    {
        Some(first) if !first.is_authority => Ok(CertificateKey {
            id: first.key_id,
            subject: first.subject,
        }),
        _ => Err(Failure::usage(format!(
            "{target} begins with the certificate of a CA, which cannot be revoked; replace the cluster's with \
             'walser cert authority', or take another one out of ssl.truststore.location"
        ))),
    }
}
