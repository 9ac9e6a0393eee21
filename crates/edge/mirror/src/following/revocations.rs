//! Copies the revoked certificate keys of a Walser source. Both clusters may trust the same CA, and
//! the copied ACLs would then give a revoked key its permissions here. A revocation is never taken
//! back, so that of a key which a node here uses is postponed.

use std::collections::BTreeMap;

use broker::access::{Policy, PolicyChange};
use client::Connection;
use gateway::CertificateRequest;
use gateway::admin::{self, AdminRequest};

use super::sync_context::ErrorAsText;
use crate::limits::{REVOKED_KEYS_MAX, SOURCE_WAIT};
use crate::mirrors::MirrorService;
use crate::node_keys::KeysInUse;

/// A problem for each key of the source that this cluster has not revoked.
#[derive(Debug, Default)]
pub(super) struct NotRevoked {
    /// A later sync can revoke these keys, so a promotion waits for them.
    pub(super) postponed: Vec<String>,
    pub(super) rejected: Vec<String>,
}

/// Asks a Walser source for its revoked certificate keys, and revokes them in this cluster too.
/// Returns the keys that are not revoked, for example because a node here uses them.
#[env::boxed]
pub(super) async fn sync_revoked_keys(
    mirrors: &MirrorService,
    connection: &Connection,
) -> Result<NotRevoked, String> {
    let mut not_revoked = NotRevoked::default();
    // Kafka has no such list, and neither has an older Walser.
    if connection.versions().feature(wire::WALSER).is_none() {
        return Ok(not_revoked);
    }

    let response = connection
        .send_node_request(CertificateRequest::ListRevoked.encode(), SOURCE_WAIT)
        .await;
    let source_keys: BTreeMap<String, String> =
        match admin::decode_response(&response.err_to_string()?) {
            Err(error) if error.is(gateway::Kind::Unsupported) => return Ok(not_revoked),
            outcome => outcome.map_err(|error| error.message)?,
        };

    // Ask in every sync, even without a new key, so that the keys of a node are known when it goes
    // down.
    let in_use = KeysInUse::gather(&mirrors.internal_client, &mirrors.node_keys).await;
    let guard = &mirrors.internal_client.guard;
    let caller = guard.local_node_caller();
    for (id, subject) in source_keys {
        let policy = guard.policy();
        if policy.revoked_keys().contains_key(&id) {
            continue;
        }

        if let Some(reason) = unknown_keys_reason(&in_use).or_else(|| list_full_reason(&policy)) {
            not_revoked.postponed.push(format!(
                "this cluster copies no more revoked keys: {reason}"
            ));
            break;
        }
        if let Some(reason) = in_use.reason_to_postpone(&id, &subject) {
            not_revoked.postponed.push(format!(
                "this cluster does not revoke the key {id} yet: {reason}"
            ));
            continue;
        }

        // The check comes first, so that a rejection does not go to the audit log in every sync.
        let revocation = PolicyChange::RevokeKey {
            id: id.clone(),
            subject: subject.clone(),
        };
        let rejection = if let Some(objection) = guard.reason_not_to_revoke(&id) {
            Some(objection.to_owned())
        } else if let Err(invalid) = policy.check(&revocation) {
            Some(invalid.to_string())
        } else {
            let outcome = mirrors
                .accounts
                .revoke_key(&caller, id.clone(), subject)
                .await
                .err_to_string()?;
            outcome.err_to_string().err()
        };
        if let Some(reason) = rejection {
            not_revoked.rejected.push(format!(
                "this cluster does not revoke the key {id}: {reason}"
            ));
        }
    }
    Ok(not_revoked)
}

/// Returns the reason why the keys of the live nodes are not all known.
fn unknown_keys_reason(in_use: &KeysInUse) -> Option<String> {
    in_use
        .unresponsive_node()
        .map(|node| format!("node {node} does not report which keys it uses"))
}

/// Returns the reason why the list of revoked keys takes no further copy.
fn list_full_reason(policy: &Policy) -> Option<String> {
    (policy.revoked_keys().len() >= REVOKED_KEYS_MAX).then(|| {
        format!(
            "it has {REVOKED_KEYS_MAX}, and keeps the rest of its list for 'walser cert revoke'"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_leave_room_for_the_own_revocations() {
        let revocation = |number: usize| PolicyChange::RevokeKey {
            id: format!("{number:032x}"),
            subject: String::new(),
        };
        let mut policy = Policy::default();
        for number in 1..REVOKED_KEYS_MAX {
            policy.apply(&revocation(number));
        }
        assert_eq!(list_full_reason(&policy), None);

        policy.apply(&revocation(REVOKED_KEYS_MAX));
        assert!(list_full_reason(&policy).is_some());
        assert_eq!(policy.check(&revocation(0)), Ok(()));
    }
}
