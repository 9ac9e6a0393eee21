//! What the handlers for users, ACLs and quotas share.

use broker::Broker;
use broker::access::{Acl, AclFilter, Action, Change, NameFilter, ResourceKind};
use wire::{ErrorCode, Str};

use crate::call::Call;
use crate::errors::Fault;

/// In a filter, this number selects every value.
const ANY: i8 = 1;

/// Permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Refuses requests about ACLs on a broker without authorization, as Kafka does without an authorizer. ACLs would only seem to
/// protect it.
pub(super) fn check_enforced(broker: &Broker) -> Result<(), Fault> {
    let message = "No Authorizer is configured on the broker.";
    if broker.guard().is_open() {
        Err(Fault::new(ErrorCode::SecurityDisabled, message))
    } else {
        Ok(())
    }
}

/// Parses an ACL filter from the fields of a request. `texts` are the resource name, the principal and the host.
pub(super) fn filter(
    [kind, pattern, action, permission]: [i8; 4],
    texts: [Option<&Str>; 3],
) -> Result<AclFilter, Fault> {
    fn parse_field<T>(what: &str, number: i8, found: Option<T>) -> Result<Option<T>, Fault> {
        match found {
            None if number != ANY => {
                Err(Fault::invalid_request(format!("The {what} {number} is unknown.")))
            }
            found => Ok(found),
        }
    }

    let patterns = [NameFilter::Covering, NameFilter::Literal, NameFilter::Prefixed];
    let [name, principal, host] = texts.map(|text| text.map(ToString::to_string));
    Ok(AclFilter {
        kind: parse_field("resource type", kind, ResourceKind::numbered(kind))?,
        by: parse_field(
            "pattern type",
            pattern,
            patterns.into_iter().find(|it| *it as i8 == pattern),
        )?
        .unwrap_or_default(),
        action: parse_field("operation", action, Action::numbered(action))?,
        allows: parse_field(
            "permission type",
            permission,
            [DENY, ALLOW].contains(&permission).then_some(permission == ALLOW),
        )?,
        name,
        principal,
        host,
    })
}

/// The wire numbers of an ACL's pattern type and permission type.
pub(super) fn types(acl: &Acl) -> (i8, i8) {
    let pattern = if acl.is_prefix { NameFilter::Prefixed } else { NameFilter::Literal };
    (pattern as i8, if acl.allows { ALLOW } else { DENY })
}

/// The changes for one item of a request, or why it has none.
pub(super) type Item = Result<Vec<Change>, Fault>;

/// Refuses all changes of an item if one of them is not valid.
pub(super) fn checked(broker: &Broker, changes: Vec<Change>) -> Item {
    let policy = broker.guard().policy();
    changes
        .iter()
        .try_for_each(|change| policy.check(change))
        .map_err(|invalid| Fault::of(&invalid))?;
    Ok(changes)
}

/// Applies the changes of all items to the access policy in one step. Returns the error code and message for each item.
pub(super) async fn change(
    broker: &Broker,
    call: &Call,
    items: Vec<Item>,
) -> Vec<(i16, Option<Str>)> {
    // Drop the request's own audit entries, because the broker writes more exact ones for these changes.
    if let Some(rights) = &call.rights {
        rights.forget_changes();
    }
    let all = items.iter().flatten().flatten().cloned().collect();
    let mut results =
        broker.accounts().change_policy(&call.caller(broker), all).await.map(Vec::into_iter);
    let mut outcome = |changes: Vec<Change>| {
        let results = results.as_mut().map_err(|error| Fault::of(&*error))?;
        let item_results: Vec<_> = results.take(changes.len()).collect();
        item_results
            .into_iter()
            .try_for_each(|result| result.map_err(|invalid| Fault::of(&invalid)))
    };
    items.into_iter().map(|item| Fault::fields(item.and_then(&mut outcome))).collect()
}

/// The type and the name of a principal.
pub(super) fn split(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or_default();
    (kind.into(), name.into())
}
