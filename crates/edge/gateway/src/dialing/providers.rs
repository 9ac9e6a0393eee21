//! Fills in `${env:NAME}`, `${file:PATH:KEY}` and `${dir:PATH:NAME}`, as Kafka's config providers
//! do.
//!
//! These three need no `config.providers`. That setting can give them other names. Any other text
//! in `${…}` stays as it is.

use std::collections::BTreeMap;
use std::path::Path;

use broker::config::read_properties;
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

enum Provider {
    Environment,
    /// A key of a properties file.
    File,
    /// A whole file, as Kubernetes mounts a secret.
    Directory,
}

/// Replaces each `${provider:argument}` in `value`. `entries` are all properties of the file, and
/// `env_var` reads the environment.
///
/// The error continues a sentence that begins with the key of `value`.
pub(super) fn expand(
    env: &Env,
    value: &str,
    entries: &BTreeMap<String, String>,
    env_var: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = value;
    while let Some((before, after_opening)) = rest.split_once("${") {
        expanded += before;
        let reference = after_opening
            .split_once('}')
            .and_then(|(reference, after)| {
                let (name, argument) = reference.split_once(':')?;
                Some((name, argument, after))
            });

        if let Some((name, argument, after)) = reference
            && let Some(provider) = find_provider(name, entries)?
        {
            expanded += &provider.look_up(env, argument, env_var)?;
            rest = after;
        } else {
            expanded += "${";
            rest = after_opening;
        }
    }
    Ok(expanded + rest)
}

/// Finds the config provider with this name. `None` if the name is not a provider, and an error if
/// its class is unsupported.
fn find_provider(
    name: &str,
    entries: &BTreeMap<String, String>,
) -> Result<Option<Provider>, String> {
    let class = entries.get(&format!("config.providers.{name}.class"));
    Ok(Some(
        match (class.and_then(|class| class.rsplit('.').next()), name) {
            (Some("EnvVarConfigProvider"), _) | (None, "env") => Provider::Environment,
            (Some("FileConfigProvider"), _) | (None, "file") => Provider::File,
            (Some("DirectoryConfigProvider"), _) | (None, "dir" | "directory") => {
                Provider::Directory
            }
            (Some(_), _) => {
                return Err(format!(
                    "needs the config provider '{name}'; Walser has env, file and dir"
                ));
            }
            (None, _) => return Ok(None),
        },
    ))
}

impl Provider {
    /// Resolves an `argument` of the form `PATH:NAME`, or `NAME` for an environment variable.
    fn look_up(
        &self,
        env: &Env,
        argument: &str,
        env_var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<String, String> {
        let (path, name) = argument.rsplit_once(':').unwrap_or(("", argument));
        let read = |path: &Path| {
            let bytes = env.disk.read(path, STORE_BYTES_MAX);
            bytes
                .map_err(|error| format!("needs {}, which cannot be read: {error}", path.display()))
        };

        match self {
            Provider::Environment => {
                env_var(name).ok_or_else(|| format!("needs the variable {name}, which is not set"))
            }
            Provider::File => read_properties(path, &read(Path::new(path))?)
                .ok()
                .and_then(|mut entries| entries.remove(name))
                .ok_or_else(|| format!("needs the key {name} in {path}")),
            Provider::Directory => {
                let bytes = read(&Path::new(path).join(name))?;
                Ok(String::from_utf8_lossy(&bytes)
                    .trim_end_matches(['\r', '\n'])
                    .to_owned())
            }
        }
    }
}
