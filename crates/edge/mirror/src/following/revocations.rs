//! Copies the revoked certificate keys of a Walser source. Both clusters may trust the same CA, and the copied ACLs would then give a
//! revoked key its permissions here. A revocation is never taken back.

use std::collections::BTreeMap;

use broker::access::Change;
use client::Connection;
use gateway::CertificateRequest;
use gateway::admin::{self, AdminRequest};

use super::round::ErrorAsText;
use crate::limits::SOURCE_WAIT;
use crate::mirrors::Mirrors;

/// Asks a node of the source for its revoked keys, and revokes them here. Returns a problem for each key that this cluster refuses to revoke.
#[env::boxed]
pub(super) async fn follow(
    mirrors: &Mirrors,
    connection: &Connection,
) -> Result<Vec<String>, String> {
    if connection.versions().feature(wire::WALSER).is_none() {
        return Ok(Vec::new());
    }

    let answer = connection.ask_node(CertificateRequest::ListRevoked.encode(), SOURCE_WAIT).await;
    let theirs: BTreeMap<String, String> = match admin::read(&answer.text()?) {
        Err(error) if error.message.starts_with(admin::UNKNOWN) => return Ok(Vec::new()),
        outcome => outcome.map_err(|error| error.message)?,
    };

    let guard = &mirrors.remote.guard;
    let caller = guard.own_node();
    let mut problems = Vec::new();
    for (id, subject) in theirs {
        let policy = guard.policy();
        if policy.revoked_keys().contains_key(&id) {
            continue;
        }

        // The check comes first, so that a refusal does not go to the audit log in every round.
        let revocation = Change::RevokeKey { id: id.clone(), subject: subject.clone() };
        let refusal = if let Some(objection) = guard.objection_to_revoking(&id) {
            Some(objection.to_owned())
        } else if let Err(invalid) = policy.check(&revocation) {
            Some(invalid.to_string())
        } else {
            let outcome = mirrors.accounts.revoke_key(&caller, id.clone(), subject).await.text()?;
            outcome.text().err()
        };
        if let Some(reason) = refusal {
            problems.push(format!("this cluster does not revoke the key {id}: {reason}"));
        }
    }
    Ok(problems)
}
