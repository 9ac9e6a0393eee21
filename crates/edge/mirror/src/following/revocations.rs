//! Copies the revoked certificate keys of a Walser source. Both clusters may trust the same CA, and the copied ACLs would then give a
//! revoked key its permissions here. A revocation is never taken back, so that of a key which a node here uses is postponed.

use std::collections::BTreeMap;

use broker::access::{Change, Policy};
use client::Connection;
use gateway::CertificateRequest;
use gateway::admin::{self, AdminRequest};

use super::round::ErrorAsText;
use crate::limits::{REVOKED_KEYS_MAX, SOURCE_WAIT};
use crate::mirrors::Mirrors;
use crate::node_keys::KeysInUse;

/// A problem for each key of the source that this cluster has not revoked.
#[derive(Debug, Default)]
pub(super) struct NotRevoked {
    /// A later round can revoke these keys, so a promotion waits for them.
    pub(super) postponed: Vec<String>,
    pub(super) refused: Vec<String>,
}

/// Asks a node of the source for its revoked keys, and revokes them here.
#[env::boxed]
pub(super) async fn follow(
    mirrors: &Mirrors,
    connection: &Connection,
) -> Result<NotRevoked, String> {
    let mut left = NotRevoked::default();
    if connection.versions().feature(wire::WALSER).is_none() {
        return Ok(left);
    }

    let answer = connection.ask_node(CertificateRequest::ListRevoked.encode(), SOURCE_WAIT).await;
    let theirs: BTreeMap<String, String> = match admin::read(&answer.text()?) {
        Err(error) if error.is(gateway::Kind::Unsupported) => return Ok(left),
        outcome => outcome.map_err(|error| error.message)?,
    };

    // Every round asks, even without a new key, so that the keys of a node are known when it goes down.
    let in_use = KeysInUse::gather(&mirrors.remote, &mirrors.node_keys).await;
    let guard = &mirrors.remote.guard;
    let caller = guard.own_node();
    for (id, subject) in theirs {
        let policy = guard.policy();
        if policy.revoked_keys().contains_key(&id) {
            continue;
        }

        if let Some(reason) = obstacle(&in_use).or_else(|| lack_of_room(&policy)) {
            left.postponed.push(format!("this cluster copies no more revoked keys: {reason}"));
            break;
        }
        if let Some(reason) = in_use.objection(&id, &subject) {
            left.postponed.push(format!("this cluster does not revoke the key {id} yet: {reason}"));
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
            left.refused.push(format!("this cluster does not revoke the key {id}: {reason}"));
        }
    }
    Ok(left)
}

/// Returns the reason why the keys of the live nodes are not all known.
fn obstacle(in_use: &KeysInUse) -> Option<String> {
    in_use.silent_node().map(|node| format!("node {node} does not report which keys it uses"))
}

/// Returns the reason why the list of revoked keys takes no further copy.
fn lack_of_room(policy: &Policy) -> Option<String> {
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
        let revocation = |number: usize| Change::RevokeKey {
            id: format!("{number:032x}"),
            subject: String::new(),
        };
        let mut policy = Policy::default();
        for number in 1..REVOKED_KEYS_MAX {
            policy.apply(&revocation(number));
        }
        assert_eq!(lack_of_room(&policy), None);

        policy.apply(&revocation(REVOKED_KEYS_MAX));
        assert!(lack_of_room(&policy).is_some());
        assert_eq!(policy.check(&revocation(0)), Ok(()));
    }
}
