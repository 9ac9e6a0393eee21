//! One module per family of commands. [`crate::cli`] defines their arguments, except those of
//! [`protocols`].

pub(crate) mod acl;
mod backlogs;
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
mod dry_run;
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
mod new_data_dir;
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
pub(crate) mod start;
mod stop_hook;
mod suggestions;
pub(crate) mod top;
pub(crate) mod topic;
mod topics;
pub(crate) mod user;

use std::io::IsTerminal;
use std::time::Duration;

use client::{ClientError, ClientOptions, Cluster};
use env::Env;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::Consent;
use crate::cli::connection::ConnectionArgs;
use crate::failure::{Failure, FailureKind};

/// Runs an async command that talks to a broker, on a single-threaded runtime. One thread is enough
/// for it.
pub(crate) fn block_on_command(
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(command)
}

/// Builds what a client needs to connect with the credentials on the command line: an `Env` whose
/// network uses TLS if needed, and the client options with the SASL login. It does not connect yet.
fn client_settings(
    connection: &ConnectionArgs,
    client_id: &'static str,
) -> Result<(Env, ClientOptions), Failure> {
    let (env, login) =
        credentials::resolve(&connection.credentials, credentials::password_from_env())?;
    Ok((
        env,
        ClientOptions {
            connect_timeout: Duration::from_secs(5),
            login,
            ..ClientOptions::named(client_id)
        },
    ))
}

/// Asks a yes-or-no question on the terminal, and returns whether the answer is yes. `None` if
/// there is no terminal.
fn prompt_yes_no(question: &str) -> std::io::Result<Option<bool>> {
    if !std::io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(Some(matches!(
        answer.trim().to_lowercase().as_str(),
        "y" | "yes"
    )))
}

/// Asks the user to confirm a change. Returns true after `--yes` or a yes to `question`, and false
/// for `--dry-run`. Fails if the user says no, or if there is no terminal to ask on.
fn confirm_change(consent: &Consent, question: &str) -> Result<bool, Failure> {
    if consent.yes || consent.dry_run {
        return Ok(consent.yes);
    }
    match prompt_yes_no(question)? {
        Some(true) => Ok(true),
        Some(false) => Err(Failure::failed("nothing was changed")),
        None => Err(Failure::usage(
            "nothing was changed; give --yes to go on as shown",
        )),
    }
}

/// Connects a Kafka client to the cluster given with `--bootstrap-server`.
#[env::boxed]
pub(crate) async fn connect(connection: &ConnectionArgs) -> Result<Cluster, Failure> {
    let (env, options) = client_settings(connection, "walser-cli")?;
    let has_login = options.login.is_some();
    Cluster::connect(&env, &connection.bootstrap_server, options)
        .await
        .map_err(|error| match error {
            // A broker that requires authentication closes the connection of a client that does not
            // log in.
            ClientError::ConnectionLost { .. } if !has_login => Failure::new(
                FailureKind::Unreachable,
                format!("{error}; if the broker has authentication, add --user"),
            ),
            error => connection_failure(connection, error),
        })
}

/// Converts the error of a first connection. The usual message suggests `walser quickstart`, but a
/// user who gives credentials already has a cluster, and gets other advice.
fn connection_failure(connection: &ConnectionArgs, error: ClientError) -> Failure {
    let credentials = &connection.credentials;
    let has_credentials = credentials.user.is_some()
        || credentials.ca.is_some()
        || credentials.cert.is_some()
        || credentials.command_config.is_some();
    if has_credentials && matches!(error, ClientError::Connect { .. }) {
        let message = format!("{error} Start it, or name another with --bootstrap-server");
        return Failure::new(FailureKind::Unreachable, message);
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
    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
