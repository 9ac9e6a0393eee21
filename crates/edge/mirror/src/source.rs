//! The cluster that a mirror copies. A file in `mirror.sources.dir` has its address and login, as Kafka's clients read them.
//!
//! Each new connection reads the file again, so a new password needs no restart. No error quotes a secret.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::read::{STORED_LEVEL, STORED_SINCE};
use client::{Admin, ClientOptions, Cluster, Connection};
use env::Env;
use gateway::dialing::{self, ClientFile, ClientOverrides, ClientSettingsError};
use metadata::mirrors::Choice;
use schema_client::Server;
use wire::messages::{
    DescribeAclsRequest, DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest,
    ListGroupsRequest, ListOffsetsRequest, MetadataRequest, OffsetFetchRequest,
    OffsetForLeaderEpochRequest,
};
use wire::{ErrorCode, Request};

use crate::limits::NAME_BYTES_MAX;
use crate::planted::is_off;

/// The first versions with the leader epoch, which shows each election at the source.
pub(crate) const FETCH_WITH_EPOCH: i16 = 9;
const METADATA_WITH_EPOCH: i16 = 7;

pub(crate) const NO_REGISTRY: &str = "the source's file needs schema.registry.url";

/// A client of the source.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) cluster: Cluster,
    plain: Env,
    file: Arc<ClientFile>,
}

/// Fails unless a mirror or a source can have this name.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        Ok(())
    } else {
        Err(format!(
            "The name of a mirror or a source has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '_' and '-'."
        ))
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
            format!("the node needs the setting mirror.sources.dir, and a file {name}.properties in that directory")
        })?;
        let path = Path::new(&folder).join(format!("{name}.properties"));

        let machine = plain.clone();
        let reading = env::blocking(move || {
            let file = ClientFile::read(&machine, &path)?;
            let Some(bootstrap) = file.get("bootstrap.servers").map(str::to_owned) else {
                return Err(file.fault("it lacks bootstrap.servers"));
            };
            let dialed = dialing::resolve(&machine, &file, ClientOverrides::default())?;
            Ok((Arc::new(file), bootstrap, dialed))
        });
        let (file, bootstrap, (env, login)) =
            reading.await.map_err(|it| it.to_string())?.map_err(explain)?;

        let options = ClientOptions {
            login,
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            metadata_age_max: Duration::from_secs(30),
            ..ClientOptions::named(file.get("client.id").unwrap_or("walser-mirror"))
        };
        let cluster =
            Cluster::connect(&env, &bootstrap, options).await.map_err(|it| it.to_string())?;
        // Kafka answers like this for some seconds after a pause, and then names no id either.
        if cluster.info().brokers.is_empty() {
            return Err("the source names no live broker".to_owned());
        }
        Ok(Source { cluster, plain: plain.clone(), file })
    }

    /// The id of the cluster that has answered last.
    pub(crate) fn id(&self) -> String {
        self.cluster.info().cluster_id.unwrap_or_default()
    }

    /// Fails unless the source has the cluster id `id`. Another cluster's ACLs and offsets would replace the copied ones.
    pub(crate) fn expect(&self, id: &str) -> Result<(), String> {
        match self.id() {
            found if found == id => Ok(()),
            found if found.is_empty() => Err("the source does not name its cluster yet".to_owned()),
            found => Err(format!(
                "the source is now the cluster {found}, and was {id}; if that is right, 'walser mirror resume' goes on with it"
            )),
        }
    }

    /// Refuses a source from which this choice can never be copied. Missing permissions are left to the status.
    #[env::boxed]
    pub(crate) async fn check(&self, choice: &Choice) -> Result<(), String> {
        let node = self.cluster.any().await.map_err(|it| it.to_string())?;
        let mut missing = vec![
            lacks::<FetchRequest>(&node, FETCH_WITH_EPOCH),
            lacks::<MetadataRequest>(&node, METADATA_WITH_EPOCH),
            lacks::<ListOffsetsRequest>(&node, 0),
            lacks::<OffsetForLeaderEpochRequest>(&node, 0),
            lacks::<DescribeConfigsRequest>(&node, 0),
        ];
        if !choice.groups.is_empty() {
            missing.push(lacks::<FindCoordinatorRequest>(&node, 0));
            missing.push(lacks::<ListGroupsRequest>(&node, 0));
            missing.push(lacks::<OffsetFetchRequest>(&node, 0));
        }
        if choice.acls {
            missing.push(lacks::<DescribeAclsRequest>(&node, 0));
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
                .acls()
                .await
                .is_err_and(|it| it.code() == Some(ErrorCode::SecurityDisabled))
        {
            return Err("it has no authorizer, and so no ACLs; leave out --acls".to_owned());
        }
        if choice.schemas && !is_walser && !self.names_registry() {
            return Err(format!("for --schemas, {NO_REGISTRY}"));
        }
        if choice.schemas {
            self.registry().await?;
        }
        Ok(())
    }

    /// Its schema registry: the one that the file names, or else that of a Walser cluster.
    pub(crate) async fn registry(&self) -> Result<Server, String> {
        if !self.names_registry() {
            let cluster = self.cluster.clone();
            return Ok(Server::of_cluster(move || std::future::ready(Ok(cluster.clone()))));
        }

        let Source { plain, file, .. } = self.clone();
        let reading = env::blocking(move || {
            let access = file.registry(&plain).map_err(explain)?.unwrap_or_default();
            Server::at(&plain, "schema.registry.url", &access).map_err(|it| it.to_string())
        });
        reading.await.map_err(|it| it.to_string())?
    }

    /// Whether the file names a schema registry.
    pub(crate) fn names_registry(&self) -> bool {
        self.file.registry_url().is_some()
    }
}

/// Describes why the source's file cannot be used, for operators.
fn explain(error: ClientSettingsError) -> String {
    match error {
        ClientSettingsError::File(reason) => reason,
        ClientSettingsError::NoPassword(_) => {
            "its file needs a username and a password in sasl.jaas.config, or sasl.username and sasl.password".to_owned()
        }
        ClientSettingsError::Tls(error) => error.to_string(),
    }
}

/// Names a request that a node does not have in this version or a later one.
fn lacks<R: Request>(node: &Connection, version_min: i16) -> Option<String> {
    let version_min = version_min.max(*R::VERSIONS.start());
    let has_it = node.version::<R>().is_ok_and(|version| version >= version_min);
    (!has_it).then(|| format!("{} v{version_min}", R::KEY.name()))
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
