//! `walser quota ...`

use std::collections::BTreeMap;

use broker::access::{EntityName, QuotaEntity, QuotaKind, WILDCARD};
use client::Admin;
use serde_json::json;

use super::backlogs::print_dry_run_notice;
use super::connect;
use crate::cli::connection::ConnectionArgs;
use crate::cli::{QuotaVerb, SetQuotaArgs};
use crate::failure::Failure;
use crate::output::Rows;

/// The rates of each entity.
type Quotas = BTreeMap<QuotaEntity, BTreeMap<QuotaKind, f64>>;

/// Runs a `walser quota` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: QuotaVerb) -> Result<(), Failure> {
    match verb {
        QuotaVerb::Set(args) => set(&args).await,
        QuotaVerb::List(connection) => {
            let admin = Admin::new(&connect(&connection).await?);
            print_quotas(&admin.list_quotas().await?, None, &connection)
        }
    }
}

/// Sets the given quotas of a user, a client id or an IP address, and prints all quotas of that
/// entity. The wildcard names the default entity.
async fn set(args: &SetQuotaArgs) -> Result<(), Failure> {
    let entity_args = [
        ("user", &args.name),
        ("client-id", &args.client_id),
        ("ip", &args.ip),
    ];
    let parts = entity_args
        .into_iter()
        .filter_map(|(kind, name)| Some((kind, Some(name.as_deref()?))));
    let typed_entity = QuotaEntity::from_parts(parts).unwrap_or_default();
    let limits = [
        (QuotaKind::Produce, args.produce),
        (QuotaKind::Fetch, args.consume),
        (QuotaKind::RequestTime, args.request_time),
        (QuotaKind::Mutations, args.mutations),
        (QuotaKind::Connections, args.connections),
    ];

    let rates: Vec<_> = limits
        .into_iter()
        .filter_map(|(kind, limit)| Some((kind, limit?.0)))
        .collect();
    let is_removal = rates.iter().all(|(_, rate)| rate.is_none());
    // Both forms normalize the names, so that `*` means the default entity. Only a new quota is
    // also validated.
    let entity = if is_removal {
        typed_entity.normalized()
    } else {
        typed_entity.normalize_and_check().map_err(Failure::usage)?
    };

    let admin = Admin::new(&connect(&args.connection).await?);
    if args.dry_run {
        admin.validate_quotas(&entity, &rates).await?;
        let mut quotas = admin.list_quotas().await?;
        let planned = quotas.entry(entity.clone()).or_default();
        for (kind, rate) in rates {
            match rate {
                Some(rate) => planned.insert(kind, rate),
                None => planned.remove(&kind),
            };
        }
        print_dry_run_notice();
        return print_quotas(&quotas, Some(&entity), &args.connection);
    }
    admin.set_quotas(&entity, &rates).await?;

    // The same words may have been stored as a literal name. No other command could name that
    // entry.
    let removals = Vec::from_iter(rates.iter().map(|(kind, _)| (*kind, None)));
    for stored in admin.list_quotas().await?.keys() {
        if *stored != entity && stored.normalized() == entity {
            admin.set_quotas(stored, &removals).await?;
        }
    }
    print_quotas(&admin.list_quotas().await?, Some(&entity), &args.connection)
}

/// Prints a row for each quota, of all entities or of `only_entity`. The last column says why a
/// quota can have no effect, and appears only if there is such a quota.
fn print_quotas(
    quotas: &Quotas,
    only_entity: Option<&QuotaEntity>,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let mut rows = Rows::new(&["user", "client id", "ip", "quota", "per second", "problem"]);
    let name_json = |part: &Option<EntityName>| {
        json!(part.as_ref().map(|name| name.text().unwrap_or(WILDCARD)))
    };
    for (entity, rates) in quotas
        .iter()
        .filter(|(entity, _)| only_entity.is_none_or(|only_entity| only_entity == *entity))
    {
        for (kind, rate) in rates {
            let rate = if rate.fract() == 0.0 {
                json!(*rate as i64)
            } else {
                json!(rate)
            };
            rows.push([
                name_json(&entity.user),
                name_json(&entity.client),
                name_json(&entity.ip),
                json!(kind.name()),
                rate,
                json!(entity.find_mistake().map(|defect| defect.to_string())),
            ]);
        }
    }
    rows.drop_last_column_if_empty();
    Ok(rows.print(connection.output)?)
}
