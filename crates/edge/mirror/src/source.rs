//! The cluster that a mirror copies. A file in `mirror.sources.dir` has its address and login, as Kafka's clients read them.
//!
//! Each new connection reads the file again, so a new password needs no restart. No error quotes a secret.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use broker::access::Secret;
use broker::config::read_properties;
use broker::read::{STORED_LEVEL, STORED_SINCE};
use broker::security::limits::STORE_BYTES_MAX;
use client::{ClientOptions, Cluster, Connection};
use env::Env;
use gateway::dialing::{self, Given, Unusable};
use schema_client::{Address, Server};

use crate::limits::NAME_BYTES_MAX;
use crate::planted::is_off;

/// Parts of the keys whose values are secret.
const SECRET_KEYS: [&str; 5] =
    [".jaas.config", ".user.info", ".auth.token", ".password", ".keystore.key"];

/// A client of the source.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) cluster: Cluster,
    plain: Env,
    file: BTreeMap<String, String>,
}

/// Whether a mirror or a source can have this name.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    match is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        true => Ok(()),
        false => Err(format!(
            "The name of a mirror or a source has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '_' and '-'."
        )),
    }
}

impl Source {
    /// Reads the file with this name, and connects.
    #[env::boxed]
    pub(crate) async fn connect(
        plain: &Env,
        folder: Option<String>,
        name: &str,
    ) -> Result<Source, String> {
        check_name(name)?;
        let folder = folder.ok_or_else(|| {
            format!("the node needs the setting mirror.sources.dir, and a file {name}.properties in that folder")
        })?;
        let (path, machine) =
            (Path::new(&folder).join(format!("{name}.properties")), plain.clone());
        let reading = env::blocking(move || {
            let shown = path.display().to_string();
            let bytes = machine
                .disk
                .read(&path, STORE_BYTES_MAX)
                .map_err(|it| format!("cannot read {shown}: {it}"))?;
            let file = read_properties(&shown, &bytes)
                .map_err(|_| format!("{shown} has a line that is not KEY=VALUE"))?;
            // Errors quote addresses and paths, and a stray backslash makes the next line a part of one.
            let is_joined = |(key, value): &(&String, &String)| {
                [".servers", ".url", ".location"].iter().any(|it| key.ends_with(it))
                    && SECRET_KEYS.iter().any(|it| value.contains(it))
            };
            if let Some((key, _)) = file.iter().find(is_joined) {
                return Err(format!("{shown}: the line of {key} ends with a backslash"));
            }
            let bootstrap = file
                .get("bootstrap.servers")
                .cloned()
                .ok_or(format!("{shown} lacks bootstrap.servers"))?;
            let dialed =
                dialing::resolve(&machine, &file, Given::default()).map_err(
                    |error| match error {
                        // A stray backslash makes the next line a part of the value.
                        Unusable::Unknown(key, _) => {
                            format!("{shown}: Walser does not know the value of {key}")
                        }
                        Unusable::NoPassword(_) => {
                            format!("{shown}: sasl.jaas.config needs a username and a password")
                        }
                        Unusable::Tls(error) => format!("{shown}: {error}"),
                    },
                )?;
            Ok::<_, String>((file, bootstrap, dialed))
        });
        let (file, bootstrap, (env, login)) = reading.await.map_err(|it| it.to_string())??;
        let options = ClientOptions {
            login,
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            metadata_age_max: Duration::from_secs(30),
            ..ClientOptions::named(file.get("client.id").map_or("walser-mirror", String::as_str))
        };
        let cluster =
            Cluster::connect(&env, &bootstrap, options).await.map_err(|it| it.to_string())?;
        Ok(Source { cluster, plain: plain.clone(), file })
    }

    /// The id of the cluster that has answered last.
    pub(crate) fn id(&self) -> String {
        self.cluster.info().cluster_id.unwrap_or_default()
    }

    /// Fails unless that is the expected one. Another cluster's rules and offsets would replace the copied ones.
    pub(crate) fn expect(&self, id: &str) -> Result<(), String> {
        match self.id() {
            found if found == id => Ok(()),
            found => Err(format!(
                "the source is now the cluster {found}, and was {id}; if that is right, 'walser mirror resume' goes on with it"
            )),
        }
    }

    /// Its schema registry: the one that the file names, or else that of a Walser cluster.
    pub(crate) fn registry(&self) -> Result<Server, String> {
        let text = |key: &str| self.file.get(key).map(String::as_str);
        let Some(url) = text("schema.registry.url") else {
            let cluster = self.cluster.clone();
            return Ok(Server::of_cluster(move || std::future::ready(Ok(cluster.clone()))));
        };
        let login = text("basic.auth.user.info").map(|it| it.split_once(':').unwrap_or((it, "")));
        let address = Address {
            option: "schema.registry.url",
            url: url.split(',').next().unwrap_or(url),
            user: login.map(|it| it.0),
            password: login.map(|it| Secret::new(it.1)),
            token: text("bearer.auth.token").map(Secret::new),
            ca: text("schema.registry.ssl.truststore.location").map(Path::new),
            cert: text("schema.registry.ssl.keystore.location").map(Path::new),
        };
        Server::at(&self.plain, &address).map_err(|it| it.to_string())
    }

    /// Whether the file names a schema registry.
    pub(crate) fn names_registry(&self) -> bool {
        self.file.contains_key("schema.registry.url")
    }
}

/// The isolation level with which a node of the source sends all that it has stored.
pub(crate) fn level_of(node: &Connection) -> Result<i8, String> {
    match node.versions().feature(wire::WALSER) {
        None => Ok(0),
        Some(_) if is_off("hidden") => Ok(0),
        Some(STORED_SINCE..) => Ok(STORED_LEVEL),
        Some(_) => Err(format!(
            "{} runs an older Walser, which would leave out delayed messages; upgrade it",
            node.address()
        )),
    }
}
