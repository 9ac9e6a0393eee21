//! `walser schema import`: reads another registry, makes a plan, and carries it out.
//!
//! A subject is in the mode IMPORT while it is written. After a kill it stays so, and the next run
//! ends that.

use registry::RegistryCall;
use schema_client::import::{
    ImportPlan, ImportStep, RegistryContents, RuleSetPolicy, execute_plan, read_registry,
    restore_modes,
};
use serde_json::{Value, json};

use super::server;
use super::subjects::open_target;
use crate::cli::schema::ImportArgs;
use crate::failure::Failure;
use crate::output::{self, escape_control_chars};
use crate::verbs::StopSignals;

/// Copies the schemas of another registry with their ids, and prints a summary. Changes nothing if
/// the plan has problems. Even after a failure or a stop signal, it tries to take the subjects out
/// of the mode IMPORT again.
pub(super) async fn run(args: &ImportArgs) -> Result<(), Failure> {
    let user = args.from_user.as_deref();
    let ca = args.from_ca.as_deref();
    let cert = args.from_cert.as_deref();
    let source = server::registry_access("--from", &args.from, user, ca, cert);
    let source = server::merge_file_credentials(
        &crate::verbs::credentials::read_command_config(&args.target.connection.credentials)?,
        source,
    )?;
    let source = server::RegistryClient::for_url(&env::Env::system(), "--from", &source)?;
    let target = open_target(&args.target)?;
    let (contents, last_id) = read_registry(&source, &args.skip).await?;
    let rule_set_policy = if args.without_rules {
        RuleSetPolicy::Drop
    } else {
        RuleSetPolicy::Reject
    };
    let plan = ImportPlan::build(&contents, &target, rule_set_policy).await?;
    for note in &plan.notes {
        eprintln!("{}", escape_control_chars(note));
    }

    if !plan.problems.is_empty() {
        let advice = "nothing was changed; --skip SUBJECT leaves a subject out".to_owned();
        let messages = plan.problems.iter().cloned().chain([advice]);
        return Failure::combine(messages.map(Failure::failed).collect());
    }

    if !args.dry_run {
        // Walser's own registry reserves all ids of the source, because records may name ids that
        // are not copied, or not yet.
        if target.is_walser() {
            target
                .get::<Value>(RegistryCall::Reserve {
                    id: last_id.max(args.last_id.unwrap_or(0)),
                })
                .await?;
        }

        let mut signals = StopSignals::listen()?;
        let mut subjects_in_import_mode = plan.unfinished.clone();
        let import_result = tokio::select! {
            import_result = execute_plan(&plan, &target, &mut subjects_in_import_mode) => import_result.map_err(Failure::from),
            () = signals.recv() => Err(Failure::failed("stopped")),
        };
        let mode_result = tokio::select! {
            mode_result = restore_modes(&plan, &target, &subjects_in_import_mode) => mode_result.map_err(Failure::from),
            () = signals.recv() => Err(Failure::failed("stopped; subjects may still be in the mode IMPORT")),
        };

        let mut failures = Vec::from_iter(import_result.err().into_iter().chain(mode_result.err()));
        if !failures.is_empty() {
            failures.push(Failure::failed(
                "the import is incomplete; the same command goes on with it",
            ));
        }
        Failure::combine(failures)?;
    }
    print_summary(args, &contents, &plan)
}

/// Prints the totals of a schema import, including the changed compatibility levels. A dry run also
/// lists each step.
fn print_summary(
    args: &ImportArgs,
    contents: &RegistryContents,
    plan: &ImportPlan<'_>,
) -> Result<(), Failure> {
    let count =
        |predicate: fn(&&ImportStep<'_>) -> bool| plan.steps.iter().filter(predicate).count();
    let copied = count(|step| matches!(step, ImportStep::Register(_)));
    let deleted = count(|step| matches!(step, ImportStep::Delete(_)));
    let levels = count(|step| matches!(step, ImportStep::Configure(..)));
    let subjects = contents.configs.len();
    let versions = contents.versions.len();
    let value = json!({
        "dry_run": args.dry_run,
        "subjects": subjects,
        "versions": versions,
        "copied": copied,
        "soft_deleted": deleted,
        "levels": levels,
        "notes": plan.notes,
    });

    let listed_steps = plan.steps.iter().filter(|_| args.dry_run);
    let mut text = String::from_iter(
        listed_steps.map(|step| format!("would {}\n", escape_control_chars(&step.to_string()))),
    );
    let [copy_label, delete_label] = if args.dry_run {
        ["to copy", "to soft-delete"]
    } else {
        ["copied", "soft-deleted"]
    };
    text.push_str(&format!(
        "subjects: {subjects}, versions: {versions}, {copy_label}: {copied}, {delete_label}: {deleted}, changed levels: {levels}\n"
    ));
    Ok(output::print_json_or_text(
        args.target.connection.output,
        &value,
        &text,
    )?)
}
