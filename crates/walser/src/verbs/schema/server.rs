//! The registry that a command talks to: the broker's own, or any other by its URL.

use std::path::Path;

use broker::access::Secret;
use broker::config::{KeyStoreSource, TlsSettings};
use env::Env;
use gateway::dialing::{ClientFile, RegistryAccess};
pub(super) use schema_client::RegistryClient;
use schema_client::RegistryFailureKind;

use crate::cli::RegistryArgs;
use crate::cli::connection::ConnectionArgs;
use crate::failure::{Failure, FailureKind};
use crate::verbs::credentials;

/// Chooses the schema registry: the one at `--registry`, or else the broker's built-in one. It
/// checks the arguments, and does not connect yet.
///
/// The registry in `--command-config` is only the fallback for a broker without one, because a file
/// from before a migration still names the old registry.
pub(super) fn open_registry(
    connection: &ConnectionArgs,
    args: &RegistryArgs,
) -> Result<RegistryClient, Failure> {
    let env = Env::system();
    let file = credentials::read_command_config(&connection.credentials)?;
    let access_to = |url: &str| {
        let ca = args.registry_ca.as_deref();
        let cert = args.registry_cert.as_deref();
        merge_file_credentials(
            &file,
            registry_access("--registry", url, args.registry_user.as_deref(), ca, cert),
        )
    };
    if let Some(url) = args
        .registry
        .as_deref()
        .filter(|url| !url.trim().is_empty())
    {
        return Ok(RegistryClient::for_url(
            &env,
            "--registry",
            &access_to(url)?,
        )?);
    }

    let connection = connection.clone();
    let built_in = RegistryClient::for_cluster(move || {
        let connection = connection.clone();
        async move { Ok(crate::verbs::connect(&connection).await?) }
    });
    Ok(match file.registry_url() {
        Some(url) => built_in.with_fallback(&env, "--registry", access_to(url).map_err(Into::into)),
        None => built_in,
    })
}

/// Completes `access` with the credentials and TLS settings of the client properties `file`, if
/// that names the same registry. The file's credentials go to no other registry.
pub(super) fn merge_file_credentials(
    file: &ClientFile,
    access: RegistryAccess,
) -> Result<RegistryAccess, Failure> {
    let normalize = |url: &str| url.trim().trim_end_matches('/').to_owned();
    if file.registry_url().map(normalize) != Some(normalize(&access.url)) {
        return Ok(access);
    }

    let file_access = file.registry(&Env::system())?.unwrap_or_default();
    let tls = TlsSettings {
        truststore: access
            .tls
            .truststore
            .clone()
            .or(file_access.tls.truststore.clone()),
        keystore: access
            .tls
            .keystore
            .clone()
            .or(file_access.tls.keystore.clone()),
        ..file_access.tls.clone()
    };
    let has_credentials =
        |candidate: &RegistryAccess| candidate.user.is_some() || candidate.token.is_some();
    let credentials = if has_credentials(&access) || !has_credentials(&file_access) {
        access
    } else {
        file_access
    };
    Ok(RegistryAccess { tls, ..credentials })
}

/// Builds the connection settings for the registry that the command-line `option`, such as
/// `--registry`, names. Its password or token comes from the environment variables for that option.
pub(super) fn registry_access(
    option: &str,
    url: &str,
    user: Option<&str>,
    ca: Option<&Path>,
    cert: Option<&Path>,
) -> RegistryAccess {
    let secret = |suffix| {
        let value = std::env::var(schema_client::secret_env_variable(option, suffix)).ok()?;
        Some(value.trim_end_matches(['\r', '\n']))
            .filter(|value| !value.is_empty())
            .map(Secret::new)
    };
    let store = |path: &Path| KeyStoreSource::File(path.to_owned(), Secret::default());

    RegistryAccess {
        url: url.to_owned(),
        user: user.map(str::to_owned),
        password: secret("PASSWORD"),
        token: secret("TOKEN"),
        tls: TlsSettings {
            truststore: ca.map(store),
            keystore: cert.map(store),
            ..TlsSettings::default()
        },
    }
}

impl From<schema_client::RegistryClientError> for Failure {
    /// Maps a failure of the schema registry client to an exit code. A broker's error adds its own
    /// messages.
    fn from(
        schema_client::RegistryClientError { kind, mut messages }: schema_client::RegistryClientError,
    ) -> Failure {
        let kind = match kind {
            RegistryFailureKind::Failed => FailureKind::Failed,
            RegistryFailureKind::Usage => FailureKind::Usage,
            RegistryFailureKind::Unreachable => FailureKind::Unreachable,
            RegistryFailureKind::Denied => FailureKind::Denied,
            RegistryFailureKind::NotFound => FailureKind::NotFound,
            RegistryFailureKind::Broker(error) => {
                let cause = Failure::from(*error);
                messages.extend(cause.messages);
                cause.kind
            }
        };
        Failure { kind, messages }
    }
}

impl From<Failure> for schema_client::RegistryClientError {
    /// Converts a command's failure, such as that of connecting to the broker, for the schema
    /// registry client.
    fn from(Failure { kind, messages }: Failure) -> schema_client::RegistryClientError {
        let kind = match kind {
            FailureKind::Usage => RegistryFailureKind::Usage,
            FailureKind::Unreachable => RegistryFailureKind::Unreachable,
            FailureKind::Denied => RegistryFailureKind::Denied,
            FailureKind::NotFound => RegistryFailureKind::NotFound,
            _ => RegistryFailureKind::Failed,
        };
        schema_client::RegistryClientError { kind, messages }
    }
}

impl From<registry::SchemaRegistryError> for Failure {
    fn from(error: registry::SchemaRegistryError) -> Failure {
        schema_client::RegistryClientError::from(error).into()
    }
}
