//! AlterClientQuotas (49), versions 0 and 1: sets and removes quotas (KIP-546).

use std::sync::Arc;

use broker::Broker;
use broker::access::{PolicyChange, QuotaEntity, QuotaKind, Rate};
use broker::admin::ExecutionMode;
use wire::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, RequestEntryData, ResponseEntryData,
};

use super::policy_fields::{ChangeSet, apply_change_sets, validate_changes};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Changes the quotas of each entity in the request, or only validates the changes. Each entity has
/// its own result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterClientQuotasRequest,
) -> Reply {
    let broker = server.broker.clone();
    let change_sets: Vec<ChangeSet> = request
        .entries
        .iter()
        .map(|entry| parse_quota_changes(&broker, entry))
        .collect();
    let mode = ExecutionMode::from_dry_run_flag(request.validate_only);

    Reply::later(async move {
        let results = apply_change_sets(&broker, &context, change_sets, mode)
            .await
            .into_iter()
            .zip(request.entries);
        let entries = results.map(|((error_code, error_message), entry)| ResponseEntryData {
            error_code,
            error_message,
            entity: entry.entity,
        });
        context.encode_response(&AlterClientQuotasResponse {
            entries: entries.collect(),
            ..Default::default()
        })
    })
}

/// Converts one entry of the request into quota changes, or into the entry's error.
fn parse_quota_changes(broker: &Broker, entry: &RequestEntryData) -> ChangeSet {
    let parts = entry.entity.iter().map(|component| {
        (
            component.entity_type.as_str(),
            component.entity_name.as_deref(),
        )
    });
    let entity = QuotaEntity::from_parts(parts).ok_or_else(|| {
        ApiError::invalid_request("An entity names user, client-id or ip at most once.")
    })?;
    let changes = entry.ops.iter().map(|op| {
        let unknown_quota_error = || {
            ApiError::invalid_request(format!(
                "The quotas are {}.",
                QuotaKind::ALL.map(QuotaKind::name).join(", ")
            ))
        };
        let kind = QuotaKind::from_name(&op.key).ok_or_else(unknown_quota_error)?;
        Ok(PolicyChange::SetQuota {
            entity: entity.clone(),
            kind,
            rate: (!op.remove).then(|| Rate::new(op.value)),
        })
    });
    validate_changes(broker, changes.collect::<ChangeSet>()?)
}
