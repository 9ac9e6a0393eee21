//! One registry: that of a cluster, or any other by its URL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Cluster;
use env::Env;
use env::clock::{Deadline, sleep};
use gateway::dialing::RegistryAccess;
use registry::{
    Bundle, Call, Config, Definition, Import, Mark, Mode, ModeView, Reference, Shown, Version,
    Which,
};
use schemas::limits::BUNDLE_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::failure::{Failure, is_missing};
use crate::node::Nodes;
use crate::rest::{Answer, Rest};

/// How long a repeatable call is retried. The election of a new leader takes less.
const RETRIES_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The schemas that one schema may use, directly or not.
const IMPORTS_MAX: usize = 1_000;

/// A registry.
pub struct Server {
    transport: Transport,
    /// Receives the calls if the broker has no registry. An error in its configuration is reported only then.
    fallback: Option<Result<Box<Rest>, Failure>>,
    has_answered: AtomicBool,
    is_absent: AtomicBool,
}

enum Transport {
    Nodes(Box<Nodes>),
    Rest(Box<Rest>),
}

impl Server {
    /// A client of the registry inside a cluster. The first call uses `connect`.
    pub fn of_cluster<F>(connect: impl Fn() -> F + Send + Sync + 'static) -> Server
    where
        F: Future<Output = Result<Cluster, Failure>> + Send + 'static,
    {
        Server::over(Transport::Nodes(Box::new(Nodes::new(Box::new(move || Box::pin(connect()))))))
    }

    /// A client of a registry with the REST API. It checks the address, and does not connect yet.
    ///
    /// `option` is the command line option that gave the URL, such as `--from`. Messages derive the names of related options and
    /// variables from it.
    pub fn at(env: &Env, option: &'static str, access: &RegistryAccess) -> Result<Server, Failure> {
        Ok(Server::over(Transport::Rest(Box::new(Rest::new(env, option, access)?))))
    }

    /// Sends the calls to a registry with the REST API if the broker has none.
    #[must_use]
    pub fn or_at(
        self,
        env: &Env,
        option: &'static str,
        access: Result<RegistryAccess, Failure>,
    ) -> Server {
        let rest = access.and_then(|access| Rest::new(env, option, &access));
        Server { fallback: Some(rest.map(Box::new)), ..self }
    }

    fn over(transport: Transport) -> Server {
        Server { transport, fallback: None, has_answered: false.into(), is_absent: false.into() }
    }

    /// Whether the last call has shown that the broker has no registry.
    pub fn is_absent(&self) -> bool {
        self.is_absent.load(Ordering::Relaxed) && self.fallback.is_none()
    }

    /// Whether this is the registry of a Walser cluster, as far as the calls have shown.
    pub fn is_own(&self) -> bool {
        let uses_fallback = self.fallback.is_some() && self.is_absent.load(Ordering::Relaxed);
        matches!(self.transport, Transport::Nodes(_)) && !uses_fallback
    }

    /// Makes a call that has to succeed. `T` is the type that the call names.
    pub async fn get<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        Ok(self.call(call).await??)
    }

    /// Makes a call, and returns `None` if the subject, version, schema or setting does not exist.
    pub async fn find<T: DeserializeOwned>(&self, call: Call) -> Result<Option<T>, Failure> {
        match self.call(call).await? {
            Err(refusal) if is_missing(&refusal) => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    /// Makes a call, and returns the registry's refusal as an answer. Retries a repeatable call after a transient failure.
    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<Answer<T>, Failure> {
        let deadline = Deadline::after(RETRIES_FOR);
        let answer = loop {
            let answer = Box::pin(self.send(&call)).await;
            let is_transient = match &answer {
                Ok(Ok(_)) => false,
                Ok(Err(refusal)) => matches!(refusal.error_code.0, 429 | 502..=504 | 50002..=50004),
                Err(failure) => {
                    failure.is_unreachable() && self.has_answered.load(Ordering::Relaxed)
                }
            };
            if !is_transient || !is_repeatable(&call) || deadline.has_passed() {
                break answer?;
            }
            sleep(RETRY_AFTER).await;
        };

        self.has_answered.store(true, Ordering::Relaxed);
        match answer {
            Ok(value) => serde_json::from_value(value).map(Ok).map_err(|error| {
                Failure::failed(format!("the registry's answer cannot be read: {error}"))
            }),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Sends a call once, to the fallback if the broker turns out to have no registry.
    async fn send(&self, call: &Call) -> Result<Answer<Value>, Failure> {
        let answer = match &self.transport {
            Transport::Rest(rest) => return rest.send(call).await,
            Transport::Nodes(nodes) => nodes.send(call).await,
        };
        self.is_absent.store(matches!(answer, Ok(None)), Ordering::Relaxed);
        match (answer?, &self.fallback) {
            (Some(answer), _) => Ok(answer),
            (None, Some(Ok(rest))) => rest.send(call).await,
            (None, Some(Err(failure))) => Err(failure.clone()),
            (None, None) => Err(Failure::failed(
                "the broker has no schema registry; name one with --registry URL",
            )),
        }
    }

    /// Fetches a schema with all the schemas that it refers to. `None` if the registry has no schema with this id or GUID.
    pub async fn bundle(&self, mark: Mark) -> Result<Option<Bundle>, Failure> {
        // Only a node has that call, and the first call may go to the fallback.
        if self.is_own() && self.fallback.is_none() {
            return self.find(Call::Bundle { mark }).await;
        }
        let Some(definition) = self.find::<Definition>(Call::Schema { mark }).await? else {
            return Ok(None);
        };
        let imports = self.imports(&definition.references).await?;
        Ok(Some(Bundle { definition, imports }))
    }

    /// Fetches all schemas that `references` lead to, each after those that it uses itself.
    pub async fn imports(&self, references: &[Reference]) -> Result<Vec<Import>, Failure> {
        let mut walk = ImportWalk::new(references);
        while let Some(reference) = walk.next() {
            let which = match reference.version {
                -1 => Which::Latest,
                number => Which::Number(number),
            };
            let shown = if which == Which::Latest { Shown::Live } else { Shown::All };
            let subject = reference.subject.clone();
            let version: Version = self.get(Call::Version { subject, which, shown }).await?;
            walk.found(reference, &version.definition).map_err(Failure::failed)?;
        }
        Ok(walk.imports)
    }

    /// A version by its number, also a soft-deleted one.
    pub(crate) async fn version(&self, subject: &str, number: i32) -> Result<Version, Failure> {
        let subject = subject.to_owned();
        let which = Which::Number(number);
        self.get(Call::Version { subject, which, shown: Shown::All }).await
    }

    /// The numbers of a subject's versions in their order, and whether each is soft-deleted.
    pub async fn numbers(&self, subject: &str) -> Result<BTreeMap<i32, bool>, Failure> {
        let mut numbers = BTreeMap::new();
        for (shown, is_deleted) in [(Shown::All, true), (Shown::Live, false)] {
            let found: Option<Vec<i32>> =
                self.find(Call::Versions { subject: subject.to_owned(), shown }).await?;
            numbers.extend(found.into_iter().flatten().map(|it| (it, is_deleted)));
        }
        Ok(numbers)
    }

    /// The settings that a subject has itself, or those of the registry.
    pub async fn own_config(&self, subject: Option<&str>) -> Result<Config, Failure> {
        let call = Call::Config { subject: subject.map(str::to_owned), default_to_global: false };
        Ok(self.find(call).await?.unwrap_or_default())
    }

    /// The mode that a subject has itself, or that of the registry.
    pub async fn own_mode(&self, subject: Option<&str>) -> Result<Option<Mode>, Failure> {
        let call = Call::Mode { subject: subject.map(str::to_owned), default_to_global: false };
        Ok(self.find::<ModeView>(call).await?.map(|it| it.mode))
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Server")
    }
}

/// Orders the schemas that one schema uses: each comes once, after those that it uses itself.
pub(crate) struct ImportWalk {
    steps: Vec<Step>,
    seen: BTreeSet<String>,
    bytes: usize,
    pub(crate) imports: Vec<Import>,
}

enum Step {
    Fetch(Reference),
    Keep(Import),
}

impl ImportWalk {
    pub(crate) fn new(references: &[Reference]) -> ImportWalk {
        let steps = references.iter().rev().cloned().map(Step::Fetch).collect();
        ImportWalk { steps, seen: BTreeSet::new(), bytes: 0, imports: Vec::new() }
    }

    /// The reference whose schema [`ImportWalk::found`] needs next.
    pub(crate) fn next(&mut self) -> Option<Reference> {
        loop {
            match self.steps.pop()? {
                Step::Keep(import) => self.imports.push(import),
                Step::Fetch(reference) if self.seen.insert(reference.name.clone()) => {
                    return Some(reference);
                }
                Step::Fetch(_) => {}
            }
        }
    }

    /// Supplies the schema of the reference that [`ImportWalk::next`] has returned, and queues its own references. Fails at the limits on
    /// imports.
    pub(crate) fn found(
        &mut self,
        reference: Reference,
        definition: &Definition,
    ) -> Result<(), String> {
        self.bytes += definition.schema.len();
        if self.bytes > BUNDLE_BYTES_MAX
            || self.seen.len().max(definition.references.len()) > IMPORTS_MAX
        {
            return Err(format!(
                "a schema uses more than {IMPORTS_MAX} others, or more than {BUNDLE_BYTES_MAX} bytes of them"
            ));
        }
        self.steps
            .push(Step::Keep(Import { name: reference.name, text: definition.schema.clone() }));
        self.steps.extend(definition.references.iter().rev().cloned().map(Step::Fetch));
        Ok(())
    }
}

/// Whether a second call does no more than the first, and has the same answer.
fn is_repeatable(call: &Call) -> bool {
    !matches!(
        call,
        Call::DeleteSubject { .. }
            | Call::DeleteVersion { .. }
            | Call::DeleteConfig { .. }
            | Call::DeleteMode { .. }
    )
}
