//! One registry: that of a cluster, or any other by its URL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Cluster;
use env::Env;
use env::clock::{Deadline, sleep};
use gateway::dialing::RegistryAccess;
use registry::{
    Config, DeletedFilter, Import, Mode, ModeView, Reference, RegistryCall, SchemaDefinition,
    SchemaId, SchemaWithImports, Version, VersionSelector,
};
use schemas::limits::BUNDLE_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::failure::{RegistryClientError, is_missing};
use crate::node::BrokerTransport;
use crate::rest::{RegistryResponse, RestTransport};

/// How long a repeatable call is retried. The election of a new leader takes less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The schemas that one schema may use, directly or not.
const IMPORTS_MAX: usize = 1_000;

/// A client of a schema registry.
pub struct RegistryClient {
    transport: Transport,
    /// Receives the calls if the broker has no registry. An error in its configuration is reported
    /// only then.
    fallback: Option<Result<Box<RestTransport>, RegistryClientError>>,
    has_responded: AtomicBool,
    broker_lacks_registry: AtomicBool,
}

enum Transport {
    Nodes(Box<BrokerTransport>),
    Rest(Box<RestTransport>),
}

impl RegistryClient {
    /// A client of the registry inside a cluster. The first call uses `connect`.
    pub fn for_cluster<F>(connect: impl Fn() -> F + Send + Sync + 'static) -> RegistryClient
    where
        F: Future<Output = Result<Cluster, RegistryClientError>> + Send + 'static,
    {
        RegistryClient::with_transport(Transport::Nodes(Box::new(BrokerTransport::new(Box::new(
            move || Box::pin(connect()),
        )))))
    }

    /// A client of a registry with the REST API. It checks the address, and does not connect yet.
    ///
    /// `option` is the command line option that gave the URL, such as `--from`. Messages derive the
    /// names of related options and variables from it.
    pub fn for_url(
        env: &Env,
        option: &'static str,
        access: &RegistryAccess,
    ) -> Result<RegistryClient, RegistryClientError> {
        Ok(RegistryClient::with_transport(Transport::Rest(Box::new(
            RestTransport::new(env, option, access)?,
        ))))
    }

    /// Sends the calls to the REST registry that `access` describes if the broker has no registry.
    /// An error in `access` is only reported then. `option` is the command line option that gave
    /// the URL.
    #[must_use]
    pub fn with_fallback(
        self,
        env: &Env,
        option: &'static str,
        access: Result<RegistryAccess, RegistryClientError>,
    ) -> RegistryClient {
        let rest = access.and_then(|access| RestTransport::new(env, option, &access));
        RegistryClient {
            fallback: Some(rest.map(Box::new)),
            ..self
        }
    }

    fn with_transport(transport: Transport) -> RegistryClient {
        RegistryClient {
            transport,
            fallback: None,
            has_responded: false.into(),
            broker_lacks_registry: false.into(),
        }
    }

    /// Whether the last call has shown that the broker has no registry.
    pub fn is_absent(&self) -> bool {
        self.broker_lacks_registry.load(Ordering::Relaxed) && self.fallback.is_none()
    }

    /// Whether this is the registry of a Walser cluster, as far as the calls have shown.
    pub fn is_walser(&self) -> bool {
        let uses_fallback =
            self.fallback.is_some() && self.broker_lacks_registry.load(Ordering::Relaxed);
        matches!(self.transport, Transport::Nodes(_)) && !uses_fallback
    }

    /// Makes a call that has to succeed. `T` is the type that the call names.
    pub async fn get<T: DeserializeOwned>(
        &self,
        call: RegistryCall,
    ) -> Result<T, RegistryClientError> {
        Ok(self.call(call).await??)
    }

    /// Makes a call, and returns `None` if the subject, version, schema or setting does not exist.
    pub async fn find<T: DeserializeOwned>(
        &self,
        call: RegistryCall,
    ) -> Result<Option<T>, RegistryClientError> {
        match self.call(call).await? {
            Err(error) if is_missing(&error) => Ok(None),
            response => Ok(Some(response?)),
        }
    }

    /// Makes a schema registry call, and retries a repeatable one after a transient failure. The
    /// outer error is a failed transport, and the inner one the registry's rejection.
    pub async fn call<T: DeserializeOwned>(
        &self,
        call: RegistryCall,
    ) -> Result<RegistryResponse<T>, RegistryClientError> {
        let deadline = Deadline::after(RETRY_TIMEOUT);
        let response = loop {
            let response = Box::pin(self.send_once(&call)).await;
            let is_transient = match &response {
                Ok(Ok(_)) => false,
                // Too many requests, a gateway's errors, and the registry's timeout or change of
                // leader.
                Ok(Err(rejection)) => {
                    matches!(rejection.error_code.0, 429 | 502..=504 | 50002..=50004)
                }
                Err(transport_error) => {
                    // A registry that has never responded more likely has a wrong address.
                    transport_error.is_unreachable() && self.has_responded.load(Ordering::Relaxed)
                }
            };
            if !is_transient || !is_repeatable(&call) || deadline.has_passed() {
                break response?;
            }
            sleep(RETRY_INTERVAL).await;
        };

        self.has_responded.store(true, Ordering::Relaxed);
        match response {
            Ok(value) => serde_json::from_value(value).map(Ok).map_err(|error| {
                RegistryClientError::failed(format!(
                    "the registry's answer cannot be read: {error}"
                ))
            }),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Sends a call once, to the fallback if the broker turns out to have no registry.
    async fn send_once(
        &self,
        call: &RegistryCall,
    ) -> Result<RegistryResponse<Value>, RegistryClientError> {
        let response = match &self.transport {
            Transport::Rest(rest) => return rest.send(call).await,
            Transport::Nodes(nodes) => nodes.send(call).await,
        };
        self.broker_lacks_registry
            .store(matches!(response, Ok(None)), Ordering::Relaxed);
        match (response?, &self.fallback) {
            (Some(response), _) => Ok(response),
            (None, Some(Ok(rest))) => rest.send(call).await,
            (None, Some(Err(error))) => Err(error.clone()),
            (None, None) => Err(RegistryClientError::failed(
                "the broker has no schema registry; name one with --registry URL",
            )),
        }
    }

    /// Fetches a schema with all the schemas that it refers to. `None` if the registry has no
    /// schema with this id or GUID.
    pub async fn fetch_bundle(
        &self,
        mark: SchemaId,
    ) -> Result<Option<SchemaWithImports>, RegistryClientError> {
        // Only Walser's registry has that call, and the first call may go to the fallback.
        if self.is_walser() && self.fallback.is_none() {
            return self.find(RegistryCall::Bundle { mark }).await;
        }
        let Some(definition) = self
            .find::<SchemaDefinition>(RegistryCall::Schema { mark })
            .await?
        else {
            return Ok(None);
        };
        let imports = self.fetch_imports(&definition.references).await?;
        Ok(Some(SchemaWithImports {
            definition,
            imports,
        }))
    }

    /// Fetches all schemas that `references` lead to, each after those that it uses itself.
    pub async fn fetch_imports(
        &self,
        references: &[Reference],
    ) -> Result<Vec<Import>, RegistryClientError> {
        let mut walk = ReferenceWalk::new(references);
        while let Some(reference) = walk.next_reference() {
            let which = match reference.version {
                -1 => VersionSelector::Latest,
                number => VersionSelector::Number(number),
            };
            let visibility = if which == VersionSelector::Latest {
                DeletedFilter::Live
            } else {
                DeletedFilter::All
            };
            let subject = reference.subject.clone();
            let version: Version = self
                .get(RegistryCall::Version {
                    subject,
                    which,
                    shown: visibility,
                })
                .await?;
            walk.add_schema(reference, &version.definition)
                .map_err(RegistryClientError::failed)?;
        }
        Ok(walk.imports)
    }

    /// A version by its number, also a soft-deleted one.
    pub(crate) async fn fetch_version(
        &self,
        subject: &str,
        number: i32,
    ) -> Result<Version, RegistryClientError> {
        let subject = subject.to_owned();
        let which = VersionSelector::Number(number);
        self.get(RegistryCall::Version {
            subject,
            which,
            shown: DeletedFilter::All,
        })
        .await
    }

    /// Lists the version numbers of a subject, each with whether it is soft-deleted.
    pub async fn list_versions(
        &self,
        subject: &str,
    ) -> Result<BTreeMap<i32, bool>, RegistryClientError> {
        let mut versions = BTreeMap::new();
        // The second call overwrites the entries of the live versions.
        for (visibility, is_deleted) in [(DeletedFilter::All, true), (DeletedFilter::Live, false)] {
            let listed_numbers: Option<Vec<i32>> = self
                .find(RegistryCall::Versions {
                    subject: subject.to_owned(),
                    shown: visibility,
                })
                .await?;
            versions.extend(
                listed_numbers
                    .into_iter()
                    .flatten()
                    .map(|number| (number, is_deleted)),
            );
        }
        Ok(versions)
    }

    /// The settings that a subject has itself, or those of the registry.
    pub async fn explicit_config(
        &self,
        subject: Option<&str>,
    ) -> Result<Config, RegistryClientError> {
        let call = RegistryCall::Config {
            subject: subject.map(str::to_owned),
            default_to_global: false,
        };
        Ok(self.find(call).await?.unwrap_or_default())
    }

    /// The mode that a subject has itself, or that of the registry.
    pub async fn explicit_mode(
        &self,
        subject: Option<&str>,
    ) -> Result<Option<Mode>, RegistryClientError> {
        let call = RegistryCall::Mode {
            subject: subject.map(str::to_owned),
            default_to_global: false,
        };
        Ok(self.find::<ModeView>(call).await?.map(|view| view.mode))
    }
}

impl std::fmt::Debug for RegistryClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Server")
    }
}

/// Orders the schemas that one schema uses: each comes once, after those that it uses itself.
pub(crate) struct ReferenceWalk {
    steps: Vec<WalkStep>,
    seen: BTreeSet<String>,
    bytes: usize,
    pub(crate) imports: Vec<Import>,
}

enum WalkStep {
    Fetch(Reference),
    Emit(Import),
}

impl ReferenceWalk {
    pub(crate) fn new(references: &[Reference]) -> ReferenceWalk {
        let steps = references
            .iter()
            .rev()
            .cloned()
            .map(WalkStep::Fetch)
            .collect();
        ReferenceWalk {
            steps,
            seen: BTreeSet::new(),
            bytes: 0,
            imports: Vec::new(),
        }
    }

    /// Returns the next schema reference that the caller has to fetch and pass to
    /// [`ReferenceWalk::add_schema`]. Meanwhile moves the schemas whose references are complete to
    /// `imports`. `None` at the end.
    pub(crate) fn next_reference(&mut self) -> Option<Reference> {
        loop {
            match self.steps.pop()? {
                WalkStep::Emit(import) => self.imports.push(import),
                WalkStep::Fetch(reference) if self.seen.insert(reference.name.clone()) => {
                    return Some(reference);
                }
                WalkStep::Fetch(_) => {}
            }
        }
    }

    /// Supplies the schema of the reference that [`ReferenceWalk::next_reference`] has returned,
    /// and queues its own references. Fails at the limits on imports.
    pub(crate) fn add_schema(
        &mut self,
        reference: Reference,
        definition: &SchemaDefinition,
    ) -> Result<(), String> {
        self.bytes += definition.schema.len();
        if self.bytes > BUNDLE_BYTES_MAX
            || self.seen.len().max(definition.references.len()) > IMPORTS_MAX
        {
            return Err(format!(
                "a schema uses more than {IMPORTS_MAX} others, or more than {BUNDLE_BYTES_MAX} bytes of them"
            ));
        }
        self.steps.push(WalkStep::Emit(Import {
            name: reference.name,
            text: definition.schema.clone(),
        }));
        self.steps.extend(
            definition
                .references
                .iter()
                .rev()
                .cloned()
                .map(WalkStep::Fetch),
        );
        Ok(())
    }
}

/// Whether a second call does no more than the first, and has the same response.
fn is_repeatable(call: &RegistryCall) -> bool {
    !matches!(
        call,
        RegistryCall::DeleteSubject { .. }
            | RegistryCall::DeleteVersion { .. }
            | RegistryCall::DeleteConfig { .. }
            | RegistryCall::DeleteMode { .. }
    )
}
