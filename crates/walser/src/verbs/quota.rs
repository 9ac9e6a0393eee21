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
    let parts = given.into_iter().filter_map(|(kind, name)| {
        Some((kind, Some(name.as_deref()?).filter(|it| *it != WILDCARD)))
    });
    let entity = Entity::from_parts(parts).unwrap_or_default();
    let limits = [
        (QuotaKind::Produce, args.produce),
        (QuotaKind::Fetch, args.consume),
        (QuotaKind::RequestTime, args.request_time),
        (QuotaKind::Mutations, args.mutations),
        (QuotaKind::Connections, args.connections),
    ];

    let rates: Vec<_> =
        limits.into_iter().filter_map(|(kind, limit)| Some((kind, limit?.0))).collect();
    let admin = Admin::new(&connect(&args.remote).await?);
    admin.set_quotas(&entity, &rates).await?;
    list(&admin, Some(&entity), &args.remote).await
}

/// Prints a row for each quota, of all entities or `only` of one.
async fn list(admin: &Admin, only: Option<&Entity>, remote: &Remote) -> Result<(), Failure> {
    let mut rows = Rows::new(&["user", "client id", "ip", "quota", "per second"]);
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
            ]);
        }
    }
    Ok(rows.print(remote.output)?)
}
