//! `walser topic trim`: deletes the oldest records, and only those that the user has seen in the plan.

use client::{Admin, ClientError, Isolation};
use serde_json::json;
use wire::ErrorCode;

use crate::cli::{OutputFormat, Position, TrimArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, thousands};
use crate::verbs::consume::{existing, select};
use crate::verbs::ranges::{self, Ranges};
use crate::verbs::{connect, has_consent};

pub(super) async fn run(args: &TrimArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let topic = existing(&cluster, &args.name).await?;
    if topic.is_internal {
        return Err(Failure::usage(format!("the topic '{}' belongs to the broker", args.name)));
    }
    let places = select::partitions(&[topic], args.partition)?;
    let before = args.before.unwrap_or(Position::End);
    let plan =
        ranges::between(&cluster, Isolation::ReadUncommitted, &places, Position::Start..before)
            .await?;
    // Such an offset is more likely a time or a slip than a wish to delete everything.
    if let Position::Offset(offset) = before
        && plan.values().all(|range| range.end.0 < offset)
    {
        return Err(Failure::usage(format!(
            "offset {offset} is past the end; for a time, write @{offset}, and for all records, --all"
        )));
    }
    let count = plan.values().map(|range| (range.end - range.start).unsigned_abs()).sum();
    let rows = rows(&plan);
    if args.remote.output == OutputFormat::Table {
        output::print(&rows.table())?;
    }
    let records = format!("{} records of '{}'", thousands(count), args.name);
    if count == 0 {
        eprintln!("there is nothing to delete");
    } else if has_consent(&args.consent, &format!("delete {records} for good?"))? {
        let admin = Admin::new(&cluster);
        let mut failures = Vec::new();
        for (place, range) in plan.iter().filter(|(_, range)| !range.is_empty()) {
            failures.extend(admin.delete_records(place, Some(range.end)).await.err().map(explain));
        }
        Failure::all(failures)?;
        eprintln!("deleted {records}");
    } else {
        eprintln!("nothing was changed: --dry-run");
    }
    if args.remote.output == OutputFormat::Json {
        output::print_json(&rows.json())?;
    }
    Ok(())
}

fn rows(plan: &Ranges) -> Rows {
    let mut rows = Rows::new(&["partition", "start", "new start", "records"]);
    for (place, range) in plan {
        let (start, end) = (range.start.0, range.end.0);
        rows.push([json!(place.partition), json!(start), json!(end), json!(end - start)]);
    }
    rows
}

fn explain(error: ClientError) -> Failure {
    let is_policy = error.code() == Some(ErrorCode::PolicyViolation);
    let mut failure = Failure::from(error);
    if let Some(line) = failure.lines.first_mut().filter(|_| is_policy) {
        line.push_str(
            "; its cleanup.policy lacks delete, or one of the records is not delivered yet",
        );
    }
    failure
}
