//! DescribeClientQuotas (48), versions 0 and 1: the quotas of the entities that a filter selects
//! (KIP-546).

use std::sync::Arc;

use broker::access::QuotaEntity;
use wire::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData,
    EntryData, ValueData,
};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Match types.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Lists the quotas of the entities that match every component of the filter. A strict filter
/// excludes entities with further parts.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeClientQuotasRequest,
) -> Reply {
    let mut response = DescribeClientQuotasResponse::default();
    let components = &request.components;
    let is_valid = |component: &ComponentData| {
        matches!(
            (component.match_type, &component.r#match),
            (EXACT, Some(_)) | (DEFAULT | ANY, None)
        )
    };
    let filter_entity = QuotaEntity::from_parts(
        components
            .iter()
            .map(|component| (component.entity_type.as_str(), component.r#match.as_deref())),
    );

    let Some(filter_entity) = filter_entity.filter(|_| components.iter().all(is_valid)) else {
        let api_error = ApiError::invalid_request(
            "A filter names user, client-id or ip at most once, with a name only for an exact match.",
        );
        (response.error_code, response.error_message) = ApiError::response_fields(Err(api_error));
        return Reply::Now(context.encode_response(&response));
    };

    let matches_any_name = |kind: &str| {
        components
            .iter()
            .any(|component| component.entity_type == *kind && component.match_type == ANY)
    };
    let is_selected = |entity: &QuotaEntity| {
        (!request.strict || entity.parts().count() == components.len())
            && filter_entity.parts().all(|(kind, name)| {
                entity.parts().any(|(part_kind, part_name)| {
                    part_kind == kind && (part_name == name || matches_any_name(kind))
                })
            })
    };

    let policy = server.broker.guard().policy();
    let entries = policy
        .quotas()
        .iter()
        .filter(|(entity, _)| is_selected(entity))
        .map(|(entity, rates)| EntryData {
            entity: entity
                .parts()
                .map(|(kind, name)| EntityData {
                    entity_type: kind.into(),
                    entity_name: name.map(Into::into),
                })
                .collect(),
            values: rates
                .iter()
                .map(|(kind, rate)| ValueData {
                    key: kind.name().into(),
                    value: rate.get(),
                })
                .collect(),
        });
    response.entries = Some(entries.collect());
    Reply::Now(context.encode_response(&response))
}
