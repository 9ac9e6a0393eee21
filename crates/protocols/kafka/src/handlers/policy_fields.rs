//! What the handlers for users, ACLs and quotas share.

use std::sync::Arc;

use broker::Broker;
use broker::access::{Acl, AclFilter, Action, PatternTypeFilter, PolicyChange, ResourceKind};
use broker::admin::ExecutionMode;
use wire::{ErrorCode, Str};

use crate::errors::ApiError;
use crate::request_context::RequestContext;

/// In a filter, this number selects every value.
const ANY: i8 = 1;

/// Permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Rejects requests about ACLs on a broker without authorization, as Kafka does without an
/// authorizer. ACLs would only seem to protect it.
pub(super) fn ensure_authorization_enabled(broker: &Broker) -> Result<(), ApiError> {
    let message = "No Authorizer is configured on the broker.";
    if broker.guard().is_auth_disabled() {
        Err(ApiError::new(ErrorCode::SecurityDisabled, message))
    } else {
        Ok(())
    }
}

/// Parses an ACL filter from the fields of a request. `strings` are the resource name, the
/// principal and the host. `ANY` and null become `None`, which matches everything.
pub(super) fn parse_acl_filter(
    [kind, pattern, action, permission]: [i8; 4],
    strings: [Option<&Str>; 3],
) -> Result<AclFilter, ApiError> {
    /// Fails if the wire value could not be parsed, unless it is `ANY`.
    fn parse_field<T>(field: &str, number: i8, parsed: Option<T>) -> Result<Option<T>, ApiError> {
        match parsed {
            None if number != ANY => Err(ApiError::invalid_request(format!(
                "The {field} {number} is unknown."
            ))),
            parsed => Ok(parsed),
        }
    }

    let patterns = [
        PatternTypeFilter::Covering,
        PatternTypeFilter::Literal,
        PatternTypeFilter::Prefixed,
    ];
    let [name, principal, host] = strings.map(|text| text.map(ToString::to_string));
    Ok(AclFilter {
        kind: parse_field("resource type", kind, ResourceKind::numbered(kind))?,
        name_match: parse_field(
            "pattern type",
            pattern,
            patterns
                .into_iter()
                .find(|candidate| *candidate as i8 == pattern),
        )?
        .unwrap_or_default(),
        action: parse_field("operation", action, Action::numbered(action))?,
        allows: parse_field(
            "permission type",
            permission,
            [DENY, ALLOW]
                .contains(&permission)
                .then_some(permission == ALLOW),
        )?,
        name,
        principal,
        host,
    })
}

/// The wire numbers of an ACL's pattern type and permission type.
pub(super) fn pattern_and_permission_types(acl: &Acl) -> (i8, i8) {
    let pattern = if acl.is_prefix {
        PatternTypeFilter::Prefixed
    } else {
        PatternTypeFilter::Literal
    };
    (pattern as i8, if acl.allows { ALLOW } else { DENY })
}

/// The changes to the access policy for one entry of a request, or that entry's error.
pub(super) type ChangeSet = Result<Vec<PolicyChange>, ApiError>;

/// Returns the changes if the access policy accepts each of them, and otherwise the first error.
pub(super) fn validate_changes(broker: &Broker, changes: Vec<PolicyChange>) -> ChangeSet {
    let policy = broker.guard().policy();
    changes
        .iter()
        .try_for_each(|change| policy.check(change))
        .map_err(|invalid| ApiError::from_error(&invalid))?;
    Ok(changes)
}

/// Applies changes of users, ACLs or quotas to the access policy in one step. Returns the error
/// code and message for each change set, which stands for one entry of the request.
pub(super) async fn apply_change_sets(
    broker: &Arc<Broker>,
    context: &RequestContext,
    change_sets: Vec<ChangeSet>,
    mode: ExecutionMode,
) -> Vec<(i16, Option<Str>)> {
    let all_changes = change_sets.iter().flatten().flatten().cloned().collect();
    let results = context.execute_admin::<PolicyChange>(broker, all_changes, mode);
    let mut results = results.await.into_iter();
    let mut take_outcome = |changes: Vec<PolicyChange>| {
        let set_results: Vec<_> = results.by_ref().take(changes.len()).collect();
        set_results
            .into_iter()
            .try_for_each(|result| result.map_err(|error| ApiError::from_error(&error)))
    };
    change_sets
        .into_iter()
        .map(|change_set| ApiError::response_fields(change_set.and_then(&mut take_outcome)))
        .collect()
}

/// The type and the name of a principal.
pub(super) fn split_principal(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or_default();
    (kind.into(), name.into())
}
