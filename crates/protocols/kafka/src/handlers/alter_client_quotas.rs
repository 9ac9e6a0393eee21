//! AlterClientQuotas (49), versions 0 and 1: sets and removes quotas (KIP-546).

use std::sync::Arc;

use broker::Broker;
use broker::access::{Change, Entity, QuotaKind, Rate};
use wire::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, RequestEntryData, ResponseEntryData,
};

use super::policy_fields::{Item, change, checked};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Changes the quotas of each entity in the request, or only validates the changes. Each entity has its own result.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: AlterClientQuotasRequest) -> Reply {
    let broker = shared.broker.clone();
    let mut items: Vec<Item> = request.entries.iter().map(|entry| item(&broker, entry)).collect();
    if request.validate_only {
        items.iter_mut().flatten().for_each(Vec::clear);
    }

    Reply::later(async move {
        let results = change(&broker, &call, items).await.into_iter().zip(request.entries);
        let entries = results.map(|((error_code, error_message), asked)| ResponseEntryData {
            error_code,
            error_message,
            entity: asked.entity,
        });
        call.answer(&AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() })
    })
}

/// Converts one entry of the request into quota changes, or into the entry's error.
fn item(broker: &Broker, entry: &RequestEntryData) -> Item {
    let parts = entry.entity.iter().map(|it| (it.entity_type.as_str(), it.entity_name.as_deref()));
    let entity = Entity::from_parts(parts).ok_or_else(|| {
        Fault::invalid_request("An entity names user, client-id or ip at most once.")
    })?;
    let changes = entry.ops.iter().map(|op| {
        let unknown = || {
            Fault::invalid_request(format!(
                "The quotas are {}.",
                QuotaKind::ALL.map(QuotaKind::name).join(", ")
            ))
        };
        let kind = QuotaKind::named(&op.key).ok_or_else(unknown)?;
        Ok(Change::SetQuota {
            entity: entity.clone(),
            kind,
            rate: (!op.remove).then(|| Rate::new(op.value)),
        })
    });
    checked(broker, changes.collect::<Item>()?)
}
