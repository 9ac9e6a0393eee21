//! `walser cert revoke` and `walser cert revoked`. Unlike the other verbs of `walser cert`, they talk to a running cluster.

use std::collections::BTreeMap;
use std::path::Path;

use broker::access::limits::KEY_ID_DIGITS;
use env::Env;
use gateway::CertificateRequest;
use serde_json::json;

use super::files;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::Node;

/// A key that is to be revoked.
struct Key {
    id: String,
    /// Empty if the operator has given only the id.
    subject: String,
}

pub(super) async fn revoke(env: &Env, target: &str, remote: &Remote) -> Result<(), Failure> {
    let Key { id, subject } = find_key(env, target)?;
    let result = json!({"key": id, "subject": subject});
    let text = format!("revoked the key {id}\n");

    let node = Node::reach(remote).await?;
    node.administer::<()>(CertificateRequest::Revoke { id, subject }).await?;
    Ok(output::report(remote.output, &result, &text)?)
}

pub(super) async fn list(remote: &Remote) -> Result<(), Failure> {
    let node = Node::reach(remote).await?;
    let keys: BTreeMap<String, String> = node.administer(CertificateRequest::ListRevoked).await?;

    let mut rows = Rows::new(&["key", "subject"]);
    for (id, subject) in keys {
        rows.push([json!(id), json!(subject)]);
    }
    Ok(rows.print(remote.output)?)
}

/// Takes `target` as the id of a key if it looks like one, and else as a file whose first certificate has the key.
fn find_key(env: &Env, target: &str) -> Result<Key, Failure> {
    let id = target.trim().to_ascii_lowercase();
    if id.len() == KEY_ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(Key { id, subject: String::new() });
    }

    match files::certificates(env, Path::new(target))?.into_iter().next() {
        Some(first) if !first.is_authority => Ok(Key { id: first.key_id, subject: first.subject }),
        _ => Err(Failure::usage(format!(
            "{target} begins with the certificate of a CA, which cannot be revoked; replace the cluster's with \
             'walser cert authority', or take another one out of ssl.truststore.location"
        ))),
    }
}
