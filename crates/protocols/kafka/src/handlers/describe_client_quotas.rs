//! DescribeClientQuotas (48), versions 0 and 1: the quotas of the entities that a filter selects (KIP-546).

use std::sync::Arc;

use broker::access::Entity;
use wire::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData,
    EntryData, ValueData,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Match types.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Lists the quotas of the entities that match every component of the filter. A strict filter excludes entities with further parts.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DescribeClientQuotasRequest,
) -> Reply {
    let mut response = DescribeClientQuotasResponse::default();
    let components = &request.components;
    let is_valid = |it: &ComponentData| {
        matches!((it.match_type, &it.r#match), (EXACT, Some(_)) | (DEFAULT | ANY, None))
    };
    let named = Entity::from_parts(
        components.iter().map(|it| (it.entity_type.as_str(), it.r#match.as_deref())),
    );

    let Some(named) = named.filter(|_| components.iter().all(is_valid)) else {
        let fault = Fault::invalid_request(
            "A filter names user, client-id or ip at most once, with a name only for an exact match.",
        );
        (response.error_code, response.error_message) = Fault::fields(Err(fault));
        return Reply::Now(call.answer(&response));
    };

    let is_any =
        |kind: &str| components.iter().any(|it| it.entity_type == *kind && it.match_type == ANY);
    let is_selected = |entity: &Entity| {
        (!request.strict || entity.parts().count() == components.len())
            && named.parts().all(|(kind, name)| {
                entity.parts().any(|(part_kind, part_name)| {
                    part_kind == kind && (part_name == name || is_any(kind))
                })
            })
    };

    let policy = shared.broker.guard().policy();
    let entries =
        policy.quotas().iter().filter(|(entity, _)| is_selected(entity)).map(|(entity, rates)| {
            EntryData {
                entity: entity
                    .parts()
                    .map(|(kind, name)| EntityData {
                        entity_type: kind.into(),
                        entity_name: name.map(Into::into),
                    })
                    .collect(),
                values: rates
                    .iter()
                    .map(|(kind, rate)| ValueData { key: kind.name().into(), value: rate.get() })
                    .collect(),
            }
        });
    response.entries = Some(entries.collect());
    Reply::Now(call.answer(&response))
}
