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

/// How long a read is repeated once the registry has answered before. A new leader takes less.
const RETRIES_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The schemas that one schema may use, directly or not.
const IMPORTS_MAX: usize = 1_000;

/// A registry.
pub struct Server {
    way: Way,
    /// Takes the calls if the broker has no registry. Its error counts only then.
    fallback: Option<Result<Box<Rest>, Failure>>,
    has_answered: AtomicBool,
    is_absent: AtomicBool,
}

enum Way {
    Nodes(Box<Nodes>),
    Rest(Box<Rest>),
}

impl Server {
    /// That of a cluster. The first call uses `connect`.
    pub fn of_cluster<F>(connect: impl Fn() -> F + Send + Sync + 'static) -> Server
    where
        F: Future<Output = Result<Cluster, Failure>> + Send + 'static,
    {
        Server::over(Way::Nodes(Box::new(Nodes::new(Box::new(move || Box::pin(connect()))))))
    }

    /// One with the REST API. It checks the address, and does not connect yet.
    ///
    /// `option` has given the URL, such as `--from`. Messages make the names of other options and of variables from it.
    pub fn at(env: &Env, option: &'static str, access: &RegistryAccess) -> Result<Server, Failure> {
        Ok(Server::over(Way::Rest(Box::new(Rest::new(env, option, access)?))))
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

    fn over(way: Way) -> Server {
        Server { way, fallback: None, has_answered: false.into(), is_absent: false.into() }
    }

    /// Whether the last call has shown that the broker has no registry.
    pub fn is_absent(&self) -> bool {
        self.is_absent.load(Ordering::Relaxed) && self.fallback.is_none()
    }

    /// Whether this is the registry of a Walser cluster, as far as the calls have shown.
    pub fn is_own(&self) -> bool {
        let uses_fallback = self.fallback.is_some() && self.is_absent.load(Ordering::Relaxed);
        matches!(self.way, Way::Nodes(_)) && !uses_fallback
    }

    /// Makes a call that has to succeed. `T` is the type that the call names.
    pub async fn get<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        Ok(self.call(call).await??)
    }

    /// The same, with `None` if the subject, version, schema or setting does not exist.
    pub async fn find<T: DeserializeOwned>(&self, call: Call) -> Result<Option<T>, Failure> {
        match self.call(call).await? {
            Err(refusal) if is_missing(&refusal) => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    /// The same for a caller that looks at the refusal.
    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<Answer<T>, Failure> {
        let deadline = Deadline::after(RETRIES_FOR);
        let answer = loop {
            let answer = Box::pin(self.send(&call)).await;
            let may_pass = match &answer {
                Ok(Ok(_)) => false,
                Ok(Err(refusal)) => matches!(refusal.error_code.0, 429 | 502..=504 | 50002..=50004),
                Err(failure) => {
                    failure.is_unreachable() && self.has_answered.load(Ordering::Relaxed)
                }
            };
            if !may_pass || !is_repeatable(&call) || deadline.has_passed() {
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

    async fn send(&self, call: &Call) -> Result<Answer<Value>, Failure> {
        let answer = match &self.way {
            Way::Rest(rest) => return rest.send(call).await,
            Way::Nodes(nodes) => nodes.send(call).await,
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

    /// A schema with all that it uses.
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

    /// Follows references.
    pub async fn imports(&self, references: &[Reference]) -> Result<Vec<Import>, Failure> {
        let mut walk = Walk::new(references);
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

    /// The same for the mode.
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
pub(crate) struct Walk {
    steps: Vec<Step>,
    seen: BTreeSet<String>,
    bytes: usize,
    pub(crate) imports: Vec<Import>,
}

enum Step {
    Fetch(Reference),
    Keep(Import),
}

impl Walk {
    pub(crate) fn new(references: &[Reference]) -> Walk {
        let steps = references.iter().rev().cloned().map(Step::Fetch).collect();
        Walk { steps, seen: BTreeSet::new(), bytes: 0, imports: Vec::new() }
    }

    /// The reference whose schema [`Walk::found`] needs next.
    pub(crate) fn next(&mut self) -> Option<Reference> {
        loop {
            match self.steps.pop()? {
                Step::Keep(import) => self.imports.push(import),
                Step::Fetch(it) if self.seen.insert(it.name.clone()) => return Some(it),
                Step::Fetch(_) => {}
            }
        }
    }

    pub(crate) fn found(&mut self, reference: Reference, it: &Definition) -> Result<(), String> {
        self.bytes += it.schema.len();
        if self.bytes > BUNDLE_BYTES_MAX || self.seen.len().max(it.references.len()) > IMPORTS_MAX {
            return Err(format!(
                "a schema uses more than {IMPORTS_MAX} others, or more than {BUNDLE_BYTES_MAX} bytes of them"
            ));
        }
        self.steps.push(Step::Keep(Import { name: reference.name, text: it.schema.clone() }));
        self.steps.extend(it.references.iter().rev().cloned().map(Step::Fetch));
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
