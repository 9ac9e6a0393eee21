//! The registry that a command talks to: the broker's own, or any other by its URL.

use std::path::Path;

use broker::access::Secret;
use broker::config::{Store, TlsSettings};
use env::Env;
use gateway::dialing::{ClientFile, RegistryAccess};
use schema_client::RegistryFailureKind;
pub(super) use schema_client::Server;

use crate::cli::RegistryArgs;
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};
use crate::verbs::credentials;

/// Chooses the registry: the one at `--registry`, or else the broker's own. It checks the arguments, and does not connect yet.
///
/// The registry in `--command-config` counts only for a broker without one. A file from before a move still names the old registry.
pub(super) fn open(remote: &Remote, args: &RegistryArgs) -> Result<Server, Failure> {
    let env = Env::system();
    let file = credentials::file(&remote.credentials)?;
    let access_to = |url: &str| {
        let ca = args.registry_ca.as_deref();
        let cert = args.registry_cert.as_deref();
        with_login_of(&file, access("--registry", url, args.registry_user.as_deref(), ca, cert))
    };
    if let Some(url) = args.registry.as_deref().filter(|url| !url.trim().is_empty()) {
        return Ok(Server::at(&env, "--registry", &access_to(url)?)?);
    }

    let remote = remote.clone();
    let own = Server::of_cluster(move || {
        let remote = remote.clone();
        async move { Ok(crate::verbs::connect(&remote).await?) }
    });
    Ok(match file.registry_url() {
        Some(url) => own.or_at(&env, "--registry", access_to(url).map_err(Into::into)),
        None => own,
    })
}

/// Completes `given` with the credentials and TLS settings of the client `file`, if that names the same registry. The file's credentials
/// go to no other registry.
pub(super) fn with_login_of(
    file: &ClientFile,
    given: RegistryAccess,
) -> Result<RegistryAccess, Failure> {
    let base = |url: &str| url.trim().trim_end_matches('/').to_owned();
    if file.registry_url().map(base) != Some(base(&given.url)) {
        return Ok(given);
    }

    let of_file = file.registry(&Env::system())?.unwrap_or_default();
    let tls = TlsSettings {
        trust: given.tls.trust.clone().or(of_file.tls.trust.clone()),
        keys: given.tls.keys.clone().or(of_file.tls.keys.clone()),
        ..of_file.tls.clone()
    };
    let has_login = |access: &RegistryAccess| access.user.is_some() || access.token.is_some();
    let login = if has_login(&given) || !has_login(&of_file) { given } else { of_file };
    Ok(RegistryAccess { tls, ..login })
}

/// Builds the access to the registry that the command-line `option` names. Its password or token comes from the environment variables
/// for that option.
pub(super) fn access(
    option: &str,
    url: &str,
    user: Option<&str>,
    ca: Option<&Path>,
    cert: Option<&Path>,
) -> RegistryAccess {
    let secret = |end| {
        let value = std::env::var(schema_client::variable(option, end)).ok()?;
        Some(value.trim_end_matches(['\r', '\n'])).filter(|it| !it.is_empty()).map(Secret::new)
    };
    let store = |path: &Path| Store::File(path.to_owned(), Secret::default());

    RegistryAccess {
        url: url.to_owned(),
        user: user.map(str::to_owned),
        password: secret("PASSWORD"),
        token: secret("TOKEN"),
        tls: TlsSettings { trust: ca.map(store), keys: cert.map(store), ..TlsSettings::default() },
    }
}

impl From<schema_client::Failure> for Failure {
    fn from(schema_client::Failure { meaning, mut lines }: schema_client::Failure) -> Failure {
        let meaning = match meaning {
            RegistryFailureKind::Failed => ExitMeaning::Failed,
            RegistryFailureKind::Usage => ExitMeaning::Usage,
            RegistryFailureKind::Unreachable => ExitMeaning::Unreachable,
            RegistryFailureKind::Denied => ExitMeaning::Denied,
            RegistryFailureKind::NotFound => ExitMeaning::NotFound,
            RegistryFailureKind::Broker(error) => {
                let cause = Failure::from(*error);
                lines.extend(cause.lines);
                cause.meaning
            }
        };
        Failure { meaning, lines }
    }
}

impl From<Failure> for schema_client::Failure {
    fn from(Failure { meaning, lines }: Failure) -> schema_client::Failure {
        let meaning = match meaning {
            ExitMeaning::Usage => RegistryFailureKind::Usage,
            ExitMeaning::Unreachable => RegistryFailureKind::Unreachable,
            ExitMeaning::Denied => RegistryFailureKind::Denied,
            ExitMeaning::NotFound => RegistryFailureKind::NotFound,
            _ => RegistryFailureKind::Failed,
        };
        schema_client::Failure { meaning, lines }
    }
}

impl From<registry::Refusal> for Failure {
    fn from(refusal: registry::Refusal) -> Failure {
        schema_client::Failure::from(refusal).into()
    }
}
