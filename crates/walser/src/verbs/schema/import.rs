//! `walser schema import`: reads another registry, makes a plan, and carries it out.
//!
//! A subject is in the mode IMPORT while it is written. After a kill it stays so, and the next run ends that.

use registry::Call;
use schema_client::import::{Contents, Plan, Step, carry_out, read, restore};
use serde_json::{Value, json};

use super::server;
use super::subjects::open;
use crate::cli::schema::ImportArgs;
use crate::failure::Failure;
use crate::output::{self, harmless};
use crate::verbs::StopSignals;

/// Copies the schemas of another registry with their ids, and prints a summary. Changes nothing if the plan has problems. Even after a
/// failure or a stop signal, it tries to take the subjects out of the mode IMPORT again.
pub(super) async fn run(args: &ImportArgs) -> Result<(), Failure> {
    let user = args.from_user.as_deref();
    let ca = args.from_ca.as_deref();
    let cert = args.from_cert.as_deref();
    let source = server::access("--from", &args.from, user, ca, cert);
    let source = server::with_login_of(
        &crate::verbs::credentials::file(&args.target.remote.credentials)?,
        source,
    )?;
    let source = server::Server::at(&env::Env::system(), "--from", &source)?;
    let target = open(&args.target)?;
    let (contents, last_id) = read(&source, &args.skip).await?;
    let plan = Plan::make(&contents, &target, args.without_rules).await?;
    for note in &plan.notes {
        eprintln!("{}", harmless(note));
    }

    if !plan.problems.is_empty() {
        let end = "nothing was changed; --skip SUBJECT leaves a subject out".to_owned();
        let lines = plan.problems.iter().cloned().chain([end]);
        return Failure::all(lines.map(Failure::failed).collect());
    }

    if !args.dry_run {
        // Reserves all ids of the source, because records may name ids that are not copied, or not yet.
        if target.is_own() {
            target
                .get::<Value>(Call::Reserve { id: last_id.max(args.last_id.unwrap_or(0)) })
                .await?;
        }

        let mut signals = StopSignals::listen()?;
        let mut importing = plan.unfinished.clone();
        let done = tokio::select! {
            done = carry_out(&plan, &target, &mut importing) => done.map_err(Failure::from),
            () = signals.asked() => Err(Failure::failed("stopped")),
        };
        let restored = tokio::select! {
            restored = restore(&plan, &target, &importing) => restored.map_err(Failure::from),
            () = signals.asked() => Err(Failure::failed("stopped; subjects may still be in the mode IMPORT")),
        };

        let mut failures = Vec::from_iter(done.err().into_iter().chain(restored.err()));
        if !failures.is_empty() {
            failures.push(Failure::failed(
                "the import is incomplete; the same command goes on with it",
            ));
        }
        Failure::all(failures)?;
    }
    report(args, &contents, &plan)
}

/// Prints the totals of a schema import. A dry run also lists each step.
fn report(args: &ImportArgs, contents: &Contents, plan: &Plan<'_>) -> Result<(), Failure> {
    let count = |is: fn(&&Step<'_>) -> bool| plan.steps.iter().filter(is).count();
    let copied = count(|it| matches!(it, Step::Register(_)));
    let deleted = count(|it| matches!(it, Step::Delete(_)));
    let levels = count(|it| matches!(it, Step::Configure(..)));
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

    let shown = plan.steps.iter().filter(|_| args.dry_run);
    let mut text =
        String::from_iter(shown.map(|it| format!("would {}\n", harmless(&it.to_string()))));
    let [copy, delete] =
        if args.dry_run { ["to copy", "to soft-delete"] } else { ["copied", "soft-deleted"] };
    text.push_str(&format!(
        "subjects: {subjects}, versions: {versions}, {copy}: {copied}, {delete}: {deleted}, changed levels: {levels}\n"
    ));
    Ok(output::report(args.target.remote.output, &value, &text)?)
}
