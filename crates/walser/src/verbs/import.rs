//! `walser import`: copies the data of a stopped Kafka broker into a new data directory.
//!
//! The new directory is built as `DIR.importing` and renamed when it is complete, so an interrupted
//! import leaves only `DIR.importing`, which can be deleted.

use std::path::PathBuf;

use env::{Disk, Env};
use kafka_import::{ImportError, ImportPlan};
use serde_json::json;

use super::new_data_dir::{BuildKind, NewDataDir};
use crate::cli::{ImportArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, format_count};

/// Copies the topics in Kafka's log directories into a new data directory, after it has checked the
/// free space and the logs.
pub(crate) fn run(args: &ImportArgs) -> Result<(), Failure> {
    let env = Env::system();
    crate::descriptors::raise_open_file_limit(/* max_connections */ 0);
    let new_dir = NewDataDir {
        path: &args.data_dir,
        node_id: args.node_id,
        kind: BuildKind::IMPORT,
    };
    new_dir.check_unused(&*env.disk)?;

    let log_dirs = expand_dir_lists(&*env.disk, &args.from);
    let plan = kafka_import::plan_import(&*env.disk, &log_dirs, args.metadata.as_deref())?;
    let free_bytes = new_dir.free_bytes(&*env.disk)?;
    if args.output == OutputFormat::Table {
        eprintln!(
            "{} topics with {} partitions, {} MiB; {} MiB are free",
            format_count(to_u64(plan.topics.len())),
            format_count(to_u64(plan.partitions().count())),
            format_count(plan.bytes() >> 20),
            format_count(free_bytes >> 20),
        );
    }

    if free_bytes < plan.bytes() {
        return Err(Failure::failed(format!(
            "the copy takes {} MiB, and only {} MiB are free where {} is to be",
            plan.bytes() >> 20,
            free_bytes >> 20,
            args.data_dir.display()
        )));
    }

    // Each byte is read for the check, copied, and read again in the copy.
    let bar = output::byte_progress_bar(Some(plan.bytes().saturating_mul(3)));
    let mut plan = plan;
    plan.check(&*env.disk, &|bytes| bar.inc(bytes))?;
    if !args.dry_run {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let dir = new_dir.open(&env, &plan.cluster_id)?;
            kafka_import::copy_partitions(&*env.disk, &dir, &plan, &|bytes| bar.inc(bytes))?;
            let operations =
                kafka_import::metadata_operations(metadata::NodeId(new_dir.node_id), &plan);
            new_dir
                .finish(&env, dir, &plan.cluster_id, operations)
                .await
        })?;
    }

    bar.finish_and_clear();
    print_summary(args, &plan)
}

impl From<ImportError> for Failure {
    /// Maps an error of importing Kafka's data to an exit code.
    fn from(error: ImportError) -> Failure {
        match error {
            ImportError::Usage(text) => Failure::usage(text),
            ImportError::NotFound(text) => Failure::not_found(text),
            ImportError::Failed(text) => Failure::failed(text),
            ImportError::Io(error) => error.into(),
        }
    }
}

/// Expands the `--from` arguments into directories. An argument may be a comma-separated list, such
/// as the value of `log.dirs`, unless a directory has that very name.
fn expand_dir_lists(disk: &dyn Disk, arguments: &[PathBuf]) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    for dir in arguments {
        match dir
            .to_str()
            .filter(|list| list.contains(',') && !disk.exists(dir))
        {
            Some(list) => {
                let entries = list
                    .split(',')
                    .map(str::trim)
                    .filter(|entry| !entry.is_empty());
                dirs.extend(entries.map(PathBuf::from));
            }
            None => dirs.push(dir.clone()),
        }
    }
    dirs
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Prints what was imported, or would be in a dry run, and what was left out.
fn print_summary(args: &ImportArgs, plan: &ImportPlan) -> Result<(), Failure> {
    let records: u64 = plan.partitions().map(|partition| partition.records).sum();
    let partitions = plan.partitions().count();
    if args.output == OutputFormat::Json {
        return Ok(output::print_json(&json!({
            "cluster_id": plan.cluster_id,
            "imported": !args.dry_run,
            "topics": plan.topics.iter().map(|topic| json!({
                "name": topic.name,
                "id": log::names::format_id(topic.id),
                "partitions": topic.partitions.len(),
                "records": topic.partitions.iter().map(|partition| partition.records).sum::<u64>(),
                "settings": topic.configs,
            })).collect::<Vec<_>>(),
            "left_out": plan.not_imported,
        }))?);
    }

    let verb = if args.dry_run {
        "can be imported"
    } else {
        "imported"
    };
    let mut text = format!(
        "{verb}   {} topics with {} partitions and {} records, of cluster {}\n",
        format_count(to_u64(plan.topics.len())),
        format_count(to_u64(partitions)),
        format_count(records),
        plan.cluster_id
    );

    if !plan.not_imported.is_empty() {
        text.push_str("not taken over:\n");
        for item in &plan.not_imported {
            text.push_str(&format!("  {item}\n"));
        }
    }

    if !args.dry_run {
        let program = output::program_name();
        let data_dir = args.data_dir.display();
        let secure_flag = if plan.is_secured { " --secure" } else { "" };
        text.push_str(&format!(
            "next       {program} start --data-dir {data_dir}{secure_flag}\n"
        ));
    }
    Ok(output::print(&text)?)
}
