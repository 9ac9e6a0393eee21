//! The cluster that a mirror copies. A file in `mirror.sources.dir` has its address and login, as
//! Kafka's clients read them.
//!
//! Each new connection reads the file again, so a new password needs no restart. No error quotes a
//! secret.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::read::{STORED_ISOLATION_FEATURE_LEVEL, STORED_ISOLATION_LEVEL};
use client::{Admin, ClientOptions, Cluster, Connection};
use env::Env;
use gateway::dialing::{self, ClientFile, ClientOverrides, ClientSettingsError};
use metadata::mirrors::Choice;
use schema_client::RegistryClient;
use wire::messages::{
    DescribeAclsRequest, DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest,
    ListGroupsRequest, ListOffsetsRequest, MetadataRequest, OffsetFetchRequest,
    OffsetForLeaderEpochRequest,
};
use wire::{ErrorCode, Request};

use crate::limits::NAME_BYTES_MAX;
use crate::planted::is_disabled_for_test;

/// The first versions with the leader epoch, which shows each election at the source.
pub(crate) const FETCH_WITH_EPOCH: i16 = 9;
const METADATA_WITH_EPOCH: i16 = 7;

pub(crate) const NO_REGISTRY: &str = "the source's file needs schema.registry.url";

/// A client of the source.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) cluster: Cluster,
    outbound_env: Env,
    file: Arc<ClientFile>,
}

/// Fails unless a mirror or a source can have this name.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        Ok(())
    } else {
        Err(format!(
            "The name of a mirror or a source has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '_' and '-'."
        ))
    }
}

impl Source {
    /// Connects to the source cluster `name`, with the client settings in the file
    /// `name.properties` in `sources_dir`.
    #[env::boxed]
    pub(crate) async fn connect(
        outbound_env: &Env,
        sources_dir: Option<String>,
        name: &str,
    ) -> Result<Source, String> {
        check_name(name)?;
        let sources_dir = sources_dir.ok_or_else(|| {
            format!("the node needs the setting mirror.sources.dir, and a file {name}.properties in that directory")
        })?;
        let path = Path::new(&sources_dir).join(format!("{name}.properties"));

        let blocking_env = outbound_env.clone();
        let reading = env::blocking(move || {
            let file = ClientFile::read(&blocking_env, &path)?;
            let Some(bootstrap) = file.get("bootstrap.servers").map(str::to_owned) else {
                return Err(file.error("it lacks bootstrap.servers"));
            };
            let resolved = dialing::resolve_connection_settings(
                &blocking_env,
                &file,
                ClientOverrides::default(),
            )?;
            Ok((Arc::new(file), bootstrap, resolved))
        });
        let (file, bootstrap, (env, credentials)) = reading
            .await
            .map_err(|error| error.to_string())?
            .map_err(describe_settings_error)?;

        let options = ClientOptions {
            login: credentials,
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            metadata_age_max: Duration::from_secs(30),
            ..ClientOptions::named(file.get("client.id").unwrap_or("walser-mirror"))
        };
        let cluster = Cluster::connect(&env, &bootstrap, options)
            .await
            .map_err(|error| error.to_string())?;
        // Kafka lists no brokers for some seconds after it was paused, and no cluster id either.
        if cluster.info().brokers.is_empty() {
            return Err("the source names no live broker".to_owned());
        }
        Ok(Source {
            cluster,
            outbound_env: outbound_env.clone(),
            file,
        })
    }

    /// The id of the cluster that has responded last.
    pub(crate) fn cluster_id(&self) -> String {
        self.cluster.info().cluster_id.unwrap_or_default()
    }

    /// Fails unless the source has the cluster id `id`. Another cluster's ACLs and offsets would
    /// replace the copied ones.
    pub(crate) fn ensure_cluster_id(&self, id: &str) -> Result<(), String> {
        match self.cluster_id() {
            actual if actual == id => Ok(()),
            actual if actual.is_empty() => {
                Err("the source does not name its cluster yet".to_owned())
            }
            actual => Err(format!(
                "the source is now the cluster {actual}, and was {id}; if that is right, 'walser mirror resume' goes on with it"
            )),
        }
    }

    /// Rejects a source cluster that lacks the APIs, the authorizer or the schema registry for what
    /// the mirror selects in `choice`. Missing permissions are not checked, as the mirror's status
    /// reports them.
    #[env::boxed]
    pub(crate) async fn check_capabilities(&self, choice: &Choice) -> Result<(), String> {
        let node = self
            .cluster
            .connect_to_any()
            .await
            .map_err(|error| error.to_string())?;
        let mut missing = vec![
            missing_api::<FetchRequest>(&node, FETCH_WITH_EPOCH),
            missing_api::<MetadataRequest>(&node, METADATA_WITH_EPOCH),
            missing_api::<ListOffsetsRequest>(&node, 0),
            missing_api::<OffsetForLeaderEpochRequest>(&node, 0),
            missing_api::<DescribeConfigsRequest>(&node, 0),
        ];
        if !choice.groups.is_empty() {
            missing.push(missing_api::<FindCoordinatorRequest>(&node, 0));
            missing.push(missing_api::<ListGroupsRequest>(&node, 0));
            missing.push(missing_api::<OffsetFetchRequest>(&node, 0));
        }
        if choice.acls {
            missing.push(missing_api::<DescribeAclsRequest>(&node, 0));
        }
        let missing = Vec::from_iter(missing.into_iter().flatten());
        if !missing.is_empty() {
            return Err(format!(
                "a mirror needs the APIs of Kafka 2.2, and it lacks {}",
                missing.join(", ")
            ));
        }

        let is_walser = node.versions().feature(wire::WALSER).is_some();
        if choice.acls
            && !is_walser
            && Admin::new(&self.cluster)
                .list_acls()
                .await
                .is_err_and(|error| error.code() == Some(ErrorCode::SecurityDisabled))
        {
            return Err("it has no authorizer, and so no ACLs; leave out --acls".to_owned());
        }
        if choice.schemas && !is_walser && !self.has_registry_url() {
            return Err(format!("for --schemas, {NO_REGISTRY}"));
        }
        if choice.schemas {
            self.registry().await?;
        }
        Ok(())
    }

    /// A client of the source's schema registry: the one that its settings file names, or else the
    /// built-in one of a Walser cluster.
    pub(crate) async fn registry(&self) -> Result<RegistryClient, String> {
        if !self.has_registry_url() {
            let cluster = self.cluster.clone();
            return Ok(RegistryClient::for_cluster(move || {
                std::future::ready(Ok(cluster.clone()))
            }));
        }

        let Source {
            outbound_env, file, ..
        } = self.clone();
        let reading = env::blocking(move || {
            let access = file
                .registry(&outbound_env)
                .map_err(describe_settings_error)?
                .unwrap_or_default();
            RegistryClient::for_url(&outbound_env, "schema.registry.url", &access)
                .map_err(|error| error.to_string())
        });
        reading.await.map_err(|error| error.to_string())?
    }

    /// Whether the file names a schema registry.
    pub(crate) fn has_registry_url(&self) -> bool {
        self.file.registry_url().is_some()
    }
}

/// Describes why the source's file cannot be used, for operators.
fn describe_settings_error(error: ClientSettingsError) -> String {
    match error {
        ClientSettingsError::File(reason) => reason,
        ClientSettingsError::NoPassword(_) => {
            "its file needs a username and a password in sasl.jaas.config, or sasl.username and sasl.password".to_owned()
        }
        ClientSettingsError::Tls(error) => error.to_string(),
    }
}

/// Names a request that a node does not have in this version or a later one.
fn missing_api<R: Request>(node: &Connection, version_min: i16) -> Option<String> {
    let version_min = version_min.max(*R::VERSIONS.start());
    let has_it = node
        .version::<R>()
        .is_ok_and(|version| version >= version_min);
    (!has_it).then(|| format!("{} v{version_min}", R::KEY.name()))
}

/// The isolation level with which a node of the source sends all that it has stored:
/// `read_uncommitted` for Kafka. Walser has its own level for that, which includes records with
/// delayed delivery.
pub(crate) fn fetch_isolation_level(node: &Connection) -> Result<i8, String> {
    match node.versions().feature(wire::WALSER) {
        None => Ok(0),
        Some(_) if is_disabled_for_test("hidden") => Ok(0),
        Some(STORED_ISOLATION_FEATURE_LEVEL..) => Ok(STORED_ISOLATION_LEVEL),
        Some(_) => Err(format!(
            "{} runs an older Walser, which would leave out delayed messages; upgrade it",
            node.address()
        )),
    }
}
