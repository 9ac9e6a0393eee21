//! The registry that a command talks to: the broker's own, or any other by its URL.

use std::path::Path;

use broker::access::Secret;
use env::Env;
pub(super) use schema_client::Server;
use schema_client::{Address, Meaning};

use crate::cli::RegistryArgs;
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};

/// Checks the arguments, and does not connect yet.
pub(super) fn open(remote: &Remote, args: &RegistryArgs) -> Result<Server, Failure> {
    if let Some(url) = args.registry.as_deref().filter(|it| !it.trim().is_empty()) {
        let files = (args.registry_ca.as_deref(), args.registry_cert.as_deref());
        return at("--registry", url, args.registry_user.as_deref(), files);
    }
    let remote = remote.clone();
    Ok(Server::of_cluster(move || {
        let remote = remote.clone();
        async move { Ok(crate::verbs::connect(&remote).await?) }
    }))
}

/// The one that an option names. Its password or token comes from the environment.
pub(super) fn at(
    option: &'static str,
    url: &str,
    user: Option<&str>,
    (ca, cert): (Option<&Path>, Option<&Path>),
) -> Result<Server, Failure> {
    let [password, token] = ["PASSWORD", "TOKEN"].map(|end| {
        let value = std::env::var(Address::variable(option, end)).ok()?;
        Some(value.trim_end_matches(['\r', '\n'])).filter(|it| !it.is_empty()).map(Secret::new)
    });
    Ok(Server::at(&Env::system(), &Address { option, url, user, password, token, ca, cert })?)
}

impl From<schema_client::Failure> for Failure {
    fn from(schema_client::Failure { meaning, mut lines }: schema_client::Failure) -> Failure {
        let meaning = match meaning {
            Meaning::Failed => ExitMeaning::Failed,
            Meaning::Usage => ExitMeaning::Usage,
            Meaning::Unreachable => ExitMeaning::Unreachable,
            Meaning::Denied => ExitMeaning::Denied,
            Meaning::NotFound => ExitMeaning::NotFound,
            Meaning::Broker(error) => {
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
            ExitMeaning::Usage => Meaning::Usage,
            ExitMeaning::Unreachable => Meaning::Unreachable,
            ExitMeaning::Denied => Meaning::Denied,
            ExitMeaning::NotFound => Meaning::NotFound,
            _ => Meaning::Failed,
        };
        schema_client::Failure { meaning, lines }
    }
}

impl From<registry::Refusal> for Failure {
    fn from(refusal: registry::Refusal) -> Failure {
        schema_client::Failure::from(refusal).into()
    }
}
