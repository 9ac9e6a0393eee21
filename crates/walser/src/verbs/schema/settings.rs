//! `walser schema level|mode`. Each prints what counts after its change, and where that is set.

use registry::{Call, Config, Level, Mode, ModeView};
use serde_json::{Value, json};

use super::subjects::open;
use crate::cli::schema::{LevelArgs, ModeArgs, RegistryTarget};
use crate::failure::Failure;
use crate::output::{self, harmless};

/// Prints the compatibility level of a subject or of the registry, after it has applied `--set` or `--unset`.
pub(super) async fn level(args: &LevelArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let subject = args.subject.clone();
    if args.set.is_some() {
        if let Some(subject) = subject.as_ref().filter(|it| it.parse::<Level>().is_ok()) {
            eprintln!("'{subject}' is taken as the name of a subject");
        }
        let config = Config { compatibility_level: args.set, normalize: None };
        server.get::<Value>(Call::SetConfig { subject, config }).await?;
    } else if args.unset {
        server.find::<Value>(Call::DeleteConfig { subject }).await?;
    } else if let Some(level) = subject.and_then(|it| it.parse::<Level>().ok()) {
        eprintln!("to change the registry's level, use --set {level}");
    }

    let own = server.own_config(args.subject.as_deref()).await?.compatibility_level;
    let call = Call::Config { subject: args.subject.clone(), default_to_global: true };
    let level = match own {
        Some(level) => level,
        None => server.get::<Config>(call).await?.compatibility_level.unwrap_or_default(),
    };
    report(&args.target, args.subject.as_deref(), "level", level.name(), own.is_some())
}

/// Prints the mode of a subject or of the registry, after it has applied `--set` or `--unset`.
pub(super) async fn mode(args: &ModeArgs) -> Result<(), Failure> {
    let server = open(&args.target)?;
    let subject = args.subject.clone();
    if let Some(mode) = args.set {
        server.get::<Value>(Call::SetMode { subject, mode, force: args.force }).await?;
    } else if args.unset && subject.is_none() {
        // Not every registry can delete its own mode.
        server.get::<Value>(Call::SetMode { subject, mode: Mode::default(), force: false }).await?;
    } else if args.unset {
        server.find::<Value>(Call::DeleteMode { subject }).await?;
    } else if let Some(mode) = subject.and_then(|it| it.parse::<Mode>().ok()) {
        eprintln!("to change the registry's mode, use --set {mode}");
    }

    let own = server.own_mode(args.subject.as_deref()).await?;
    let call = Call::Mode { subject: args.subject.clone(), default_to_global: true };
    let ModeView { mode } = server.get(call).await?;
    report(&args.target, args.subject.as_deref(), "mode", mode.name(), own == Some(mode))
}

/// Prints that `setting`, the level or the mode, has the value `name` for a subject or for the registry. `is_own` is false if a subject
/// inherits the value.
fn report(
    target: &RegistryTarget,
    subject: Option<&str>,
    setting: &str,
    name: &str,
    is_own: bool,
) -> Result<(), Failure> {
    let is_inherited = subject.is_some() && !is_own;
    let value = json!({"subject": subject, setting: name, "inherited": is_inherited});
    let whose = subject.map_or_else(|| "the registry".to_owned(), harmless);
    let origin = if is_inherited { ", from the registry" } else { "" };
    let text = format!("{whose} has the {setting} {name}{origin}\n");
    Ok(output::report(target.remote.output, &value, &text)?)
}
