//! `walser quota ...`

use broker::access::{Entity, Name, QuotaKind, WILDCARD};
use client::Admin;
use serde_json::json;

use super::connect;
use crate::cli::remote::Remote;
use crate::cli::{QuotaVerb, SetQuotaArgs};
use crate::failure::Failure;
use crate::output::Rows;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: QuotaVerb) -> Result<(), Failure> {
    match verb {
        QuotaVerb::Set(args) => set(&args).await,
        QuotaVerb::List(remote) => list(&Admin::new(&connect(&remote).await?), None, &remote).await,
    }
}

/// Sets the given quotas of a user, a client id or an IP address, and prints all quotas of that entity. The wildcard names the default
/// entity.
async fn set(args: &SetQuotaArgs) -> Result<(), Failure> {
    let given = [("user", &args.name), ("client-id", &args.client_id), ("ip", &args.ip)];
    let parts = given.into_iter().filter_map(|(kind, name)| Some((kind, Some(name.as_deref()?))));
    let typed = Entity::from_parts(parts).unwrap_or_default();
    let limits = [
        (QuotaKind::Produce, args.produce),
        (QuotaKind::Fetch, args.consume),
        (QuotaKind::RequestTime, args.request_time),
        (QuotaKind::Mutations, args.mutations),
        (QuotaKind::Connections, args.connections),
    ];

    let rates: Vec<_> =
        limits.into_iter().filter_map(|(kind, limit)| Some((kind, limit?.0))).collect();
    let is_removal = rates.iter().all(|(_, rate)| rate.is_none());
    let entity =
        if is_removal { typed.as_meant() } else { typed.to_effective().map_err(Failure::usage)? };

    let admin = Admin::new(&connect(&args.remote).await?);
    admin.set_quotas(&entity, &rates).await?;

    // The same words may have been stored as a literal name. No other command could name that entry.
    let removals = Vec::from_iter(rates.iter().map(|(kind, _)| (*kind, None)));
    for stored in admin.quotas().await?.keys() {
        if *stored != entity && stored.as_meant() == entity {
            admin.set_quotas(stored, &removals).await?;
        }
    }
    list(&admin, Some(&entity), &args.remote).await
}

/// Prints a row for each quota, of all entities or `only` of one.
async fn list(admin: &Admin, only: Option<&Entity>, remote: &Remote) -> Result<(), Failure> {
    let mut rows = Rows::new(&["user", "client id", "ip", "quota", "per second", "problem"]);
    let name = |part: &Option<Name>| json!(part.as_ref().map(|it| it.text().unwrap_or(WILDCARD)));
    for (entity, rates) in
        admin.quotas().await?.iter().filter(|it| only.is_none_or(|only| only == it.0))
    {
        for (kind, rate) in rates {
            let rate = if rate.fract() == 0.0 { json!(*rate as i64) } else { json!(rate) };
            rows.push([
                name(&entity.user),
                name(&entity.client),
                name(&entity.ip),
                json!(kind.name()),
                rate,
                json!(entity.defect().map(|defect| defect.to_string())),
            ]);
        }
    }
    rows.drop_last_column_if_empty();
    Ok(rows.print(remote.output)?)
}
