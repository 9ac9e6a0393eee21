//! One module per family of commands. [`crate::cli`] defines their arguments, except those of [`protocols`].

pub(crate) mod acl;
pub(crate) mod backup;
mod balance;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod consume;
mod credentials;
mod decoded;
pub(crate) mod dlq;
pub(crate) mod dump;
#[cfg(feature = "export")]
pub(crate) mod export;
pub(crate) mod group;
pub(crate) mod import;
pub(crate) mod insight;
mod member_marker;
pub(crate) mod message;
#[cfg(feature = "mirror")]
pub(crate) mod mirror;
mod new_folder;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
pub(crate) mod produce;
pub(crate) mod protocols;
pub(crate) mod quickstart;
pub(crate) mod quota;
mod ranges;
pub(crate) mod record_json;
mod recover;
pub(crate) mod reference;
#[cfg(feature = "registry")]
pub(crate) mod schema;
mod similar;
pub(crate) mod start;
mod stop_hook;
pub(crate) mod top;
pub(crate) mod topic;
mod topics;
pub(crate) mod user;
mod waiting;

use std::io::IsTerminal;
use std::time::Duration;

use client::{ClientError, ClientOptions, Cluster};
use env::Env;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::Consent;
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};

/// Runs a command that talks to a broker. One thread is enough for it.
pub(crate) fn on_client_runtime(
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Prepares a connection with the credentials in `remote`: returns the environment, with TLS if it is needed, and the client's options.
/// It does not connect yet.
fn dial(remote: &Remote, client_id: &'static str) -> Result<(Env, ClientOptions), Failure> {
    let (env, login) = credentials::resolve(&remote.credentials, credentials::password())?;
    Ok((
        env,
        ClientOptions {
            connect_timeout: Duration::from_secs(5),
            login,
            ..ClientOptions::named(client_id)
        },
    ))
}

/// Asks a yes-or-no question on the terminal, and returns whether the answer is yes. `None` if there is no terminal.
fn agrees(question: &str) -> std::io::Result<Option<bool>> {
    if !std::io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(Some(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")))
}

/// Decides whether a command may make its change. Returns true after `--yes` or a yes to `question`, and false for `--dry-run`. Fails if
/// the user says no, or cannot be asked.
fn has_consent(consent: &Consent, question: &str) -> Result<bool, Failure> {
    if consent.yes || consent.dry_run {
        return Ok(consent.yes);
    }
    match agrees(question)? {
        Some(true) => Ok(true),
        Some(false) => Err(Failure::failed("nothing was changed")),
        None => Err(Failure::usage("nothing was changed; give --yes to go on as shown")),
    }
}

/// Connects to the broker given with `--bootstrap-server`.
#[env::boxed]
pub(crate) async fn connect(remote: &Remote) -> Result<Cluster, Failure> {
    let (env, options) = dial(remote, "walser-cli")?;
    let has_login = options.login.is_some();
    Cluster::connect(&env, &remote.bootstrap_server, options).await.map_err(|error| match error {
        ClientError::ConnectionLost { .. } if !has_login => Failure::new(
            ExitMeaning::Unreachable,
            format!("{error}; if the broker has authentication, add --user"),
        ),
        error => connection_failure(remote, error),
    })
}

/// Converts the error of a first connection. A user who gives credentials has a cluster, and needs no advice on the quickstart.
fn connection_failure(remote: &Remote, error: ClientError) -> Failure {
    let given = &remote.credentials;
    let has_credentials = given.user.is_some()
        || given.ca.is_some()
        || given.cert.is_some()
        || given.command_config.is_some();
    if has_credentials && matches!(error, ClientError::Connect { .. }) {
        let line = format!("{error} Start it, or name another with --bootstrap-server");
        return Failure::new(ExitMeaning::Unreachable, line);
    }
    error.into()
}

/// Listens for SIGTERM and SIGINT. Once this exists, neither signal ends the process by itself.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn listen() -> std::io::Result<StopSignals> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Resolves when the process receives one of the signals.
    pub(crate) async fn asked(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
