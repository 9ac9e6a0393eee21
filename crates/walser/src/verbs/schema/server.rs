//! The registry that a command talks to: the broker's own, or any other by its URL.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::clock::{Deadline, sleep};
use registry::{
    Bundle, Call, Code, Definition, Import, Mark, Reference, Refusal, Shown, Version, Which,
};
use schemas::limits::BUNDLE_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::node::Nodes;
use super::rest::{Address, Answer, Rest};
use crate::cli::RegistryArgs;
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};

/// How long a read is repeated once the registry has answered before. A new leader takes less.
const RETRIES_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The schemas that one schema may use, directly or not.
const IMPORTS_MAX: usize = 1_000;

/// A registry.
pub(super) struct Server {
    way: Way,
    has_answered: AtomicBool,
    is_absent: AtomicBool,
}

enum Way {
    Nodes(Box<Nodes>),
    Rest(Box<Rest>),
}

impl Server {
    /// Checks the arguments, and does not connect yet.
    pub(super) fn open(remote: &Remote, args: &RegistryArgs) -> Result<Server, Failure> {
        let Some(url) = args.registry.as_deref().filter(|it| !it.trim().is_empty()) else {
            return Ok(Server::over(Way::Nodes(Box::new(Nodes::new(remote)))));
        };
        Server::at(&Address {
            option: "registry",
            url,
            user: args.registry_user.as_deref(),
            ca: args.registry_ca.as_deref(),
            cert: args.registry_cert.as_deref(),
        })
    }

    pub(super) fn at(address: &Address<'_>) -> Result<Server, Failure> {
        Ok(Server::over(Way::Rest(Box::new(Rest::new(address)?))))
    }

    fn over(way: Way) -> Server {
        Server { way, has_answered: false.into(), is_absent: false.into() }
    }

    /// Whether the last call has shown that the broker has no registry.
    pub(super) fn is_absent(&self) -> bool {
        self.is_absent.load(Ordering::Relaxed)
    }

    /// Whether this is the registry of `--bootstrap-server`.
    pub(super) fn is_own(&self) -> bool {
        matches!(self.way, Way::Nodes(_))
    }

    /// Makes a call that has to succeed. `T` is the type that the call names.
    pub(super) async fn get<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        Ok(self.call(call).await??)
    }

    /// The same, with `None` if the subject, version, schema or setting does not exist.
    pub(super) async fn find<T: DeserializeOwned>(&self, call: Call) -> Result<Option<T>, Failure> {
        match self.call(call).await? {
            Err(refusal) if is_missing(&refusal) => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    /// The same for a caller that looks at the refusal.
    pub(super) async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<Answer<T>, Failure> {
        let deadline = Deadline::after(RETRIES_FOR);
        let answer = loop {
            let answer = Box::pin(self.send(&call)).await;
            let may_pass = match &answer {
                Ok(Ok(_)) => false,
                Ok(Err(refusal)) => matches!(refusal.error_code.0, 429 | 502..=504 | 50002..=50004),
                Err(failure) => {
                    failure.meaning == ExitMeaning::Unreachable
                        && self.has_answered.load(Ordering::Relaxed)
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
        answer?.ok_or_else(|| {
            Failure::failed("the broker has no schema registry; name one with --registry URL")
        })
    }

    /// A schema with all that it uses.
    pub(super) async fn bundle(&self, mark: Mark) -> Result<Option<Bundle>, Failure> {
        if self.is_own() {
            return self.find(Call::Bundle { mark }).await;
        }
        let Some(definition) = self.find::<Definition>(Call::Schema { mark }).await? else {
            return Ok(None);
        };
        let imports = self.imports(&definition.references).await?;
        Ok(Some(Bundle { definition, imports }))
    }

    /// Follows references.
    pub(super) async fn imports(&self, references: &[Reference]) -> Result<Vec<Import>, Failure> {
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
}

/// Orders the schemas that one schema uses: each comes once, after those that it uses itself.
pub(super) struct Walk {
    steps: Vec<Step>,
    seen: BTreeSet<String>,
    bytes: usize,
    pub(super) imports: Vec<Import>,
}

enum Step {
    Fetch(Reference),
    Keep(Import),
}

impl Walk {
    pub(super) fn new(references: &[Reference]) -> Walk {
        let steps = references.iter().rev().cloned().map(Step::Fetch).collect();
        Walk { steps, seen: BTreeSet::new(), bytes: 0, imports: Vec::new() }
    }

    /// The reference whose schema [`Walk::found`] needs next.
    pub(super) fn next(&mut self) -> Option<Reference> {
        loop {
            match self.steps.pop()? {
                Step::Keep(import) => self.imports.push(import),
                Step::Fetch(it) if self.seen.insert(it.name.clone()) => return Some(it),
                Step::Fetch(_) => {}
            }
        }
    }

    pub(super) fn found(&mut self, reference: Reference, it: &Definition) -> Result<(), String> {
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

/// A plain 404 does not count: it comes from a wrong URL.
fn is_missing(refusal: &Refusal) -> bool {
    [Code::NO_SUBJECT, Code::NO_VERSION, Code::NO_SCHEMA, Code::NO_LEVEL, Code::NO_MODE]
        .contains(&refusal.error_code)
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let meaning = match refusal.error_code {
            _ if is_missing(&refusal) => ExitMeaning::NotFound,
            Code::SUBJECT_DELETED | Code::VERSION_DELETED => ExitMeaning::NotFound,
            Code::BAD_SCHEMA
            | Code::BAD_VERSION
            | Code::BAD_LEVEL
            | Code::BAD_MODE
            | Code::BAD_SUBJECT
            | Code::TOO_LARGE => ExitMeaning::Usage,
            code if matches!(code.status(), 401 | 403) => ExitMeaning::Denied,
            _ => ExitMeaning::Failed,
        };
        Failure::new(meaning, refusal.message)
    }
}
