//! `walser topic trim`: deletes the oldest records, and only those that the user has seen in the
//! plan.

use client::{Admin, ClientError, ConfigResource, Isolation};
use serde_json::json;
use wire::ErrorCode;

use crate::cli::{OutputFormat, Position, TrimArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, format_count};
use crate::verbs::backlogs::Backlogs;
use crate::verbs::consume::select;
use crate::verbs::ranges::{self, OffsetRanges};
use crate::verbs::topics::require_topic;
use crate::verbs::{confirm_change, connect};

/// Deletes a topic's records before an offset or a time, or all of them. Works out the offset
/// ranges and asks for confirmation first, and deletes only those.
pub(super) async fn run(args: &TrimArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let topic = require_topic(&cluster, &args.name).await?;
    if topic.is_internal {
        return Err(Failure::usage(format!(
            "the topic '{}' belongs to the broker",
            args.name
        )));
    }

    let admin = Admin::new(&cluster);
    let resource = ConfigResource::topic(&args.name);
    // The permission to trim does not include the permission to see settings.
    let settings = admin
        .describe_configs(&resource, None)
        .await
        .unwrap_or_default();
    let setting = |name| {
        settings
            .iter()
            .find(|entry| entry.name == name)?
            .value
            .as_deref()
    };

    if setting("cleanup.policy").is_some_and(|policy| !policy.contains("delete")) {
        return Err(Failure::usage(format!(
            "'{}' is only compacted; to trim it, add delete to its cleanup.policy",
            args.name
        )));
    }

    let topic_partitions = select::select_partitions(&[topic], args.partition)?;
    let before = args.before.unwrap_or(Position::End);
    if matches!(before, Position::Time(time) if time.as_millisecond() > cluster.env().clock.wall_ms())
    {
        return Err(Failure::usage(
            "that time is in the future; for all records, give --all",
        ));
    }

    let plan = ranges::resolve_ranges(
        &cluster,
        Isolation::ReadUncommitted,
        &topic_partitions,
        Position::Start..before,
    )
    .await?;

    // Such an offset is more likely a time or a slip than a wish to delete everything.
    if let Position::Offset(offset) = before
        && plan.values().all(|range| range.end.0 < offset)
    {
        return Err(Failure::usage(format!(
            "offset {offset} is past the end; for a time, write a date, and for all records, --all"
        )));
    }

    let count = plan
        .values()
        .map(|range| (range.end - range.start).unsigned_abs())
        .sum();
    let rows = plan_rows(&plan);
    if args.connection.output == OutputFormat::Table {
        output::print(&rows.to_table())?;
    }

    let describe_count = |count: u64| {
        format!(
            "{} record{} of '{}'",
            format_count(count),
            if count == 1 { "" } else { "s" },
            args.name
        )
    };
    if count > 0 && setting("delivery.delay") == Some("true") {
        eprintln!("a partition keeps its records if one of these still waits for its delivery");
    }

    if count > 0 {
        Backlogs::fetch_for_topic(&args.connection, &args.name)
            .await
            .with_messages()
            .warn("the trim can drop messages of");
    }

    let question = format!("delete {} for good?", describe_count(count));
    let is_confirmed = match count {
        0 => !args.consent.dry_run,
        _ => confirm_change(&args.consent, &question)?,
    };
    if is_confirmed {
        let mut deleted = 0;
        let mut failures = Vec::new();
        // Also an empty range is sent, because followers may still lack an earlier trim.
        for (topic_partition, range) in plan.iter().filter(|(_, range)| range.end.0 > 0) {
            match admin.delete_records(topic_partition, Some(range.end)).await {
                Ok(_) => deleted += (range.end - range.start).unsigned_abs(),
                Err(error) => failures.push(explain_trim_error(error, setting("cleanup.policy"))),
            }
        }

        if deleted > 0 {
            eprintln!("deleted {}", describe_count(deleted));
        }
        Failure::combine(failures)?;
    }
    if count == 0 {
        eprintln!("there is nothing to delete");
    } else if !is_confirmed {
        eprintln!("nothing was changed: --dry-run");
    }

    if args.connection.output == OutputFormat::Json {
        output::print_json(&rows.to_json())?;
    }
    Ok(())
}

/// Builds the table with the old and the new log start offset of each partition to trim.
fn plan_rows(plan: &OffsetRanges) -> Rows {
    let mut rows = Rows::new(&["partition", "start", "new start", "records"]);
    for (topic_partition, range) in plan {
        let start = range.start.0;
        let end = range.end.0;
        rows.push([
            json!(topic_partition.partition),
            json!(start),
            json!(end),
            json!(end - start),
        ]);
    }
    rows
}

/// Converts the error of a trim, and adds the possible causes of a policy violation. Compaction is
/// one of them only if the topic's `cleanup_policy` could not be read and checked before.
fn explain_trim_error(error: ClientError, cleanup_policy: Option<&str>) -> Failure {
    let is_policy_violation = error.code() == Some(ErrorCode::PolicyViolation);
    let is_outcome_unknown = error.is_retriable();
    let mut failure = Failure::from(error);
    if is_outcome_unknown && let Some(message) = failure.messages.first_mut() {
        message.push_str("; only some replicas may have the trim, so repeat it");
    }
    if is_policy_violation && let Some(message) = failure.messages.first_mut() {
        message.push_str(
            "; one of the records still waits for its delivery, or the topic is a mirror",
        );
        message.push_str(if cleanup_policy.is_some() {
            ""
        } else {
            ", or the topic is only compacted"
        });
    }
    failure
}
