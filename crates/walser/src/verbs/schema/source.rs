//! Finds the schemas that records name, and remembers them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use registry::{Bundle, Mark};
use schemas::Schema;
use tokio::sync::Mutex;

use super::server::Server;
use crate::cli::RegistryArgs;
use crate::cli::remote::Remote;
use crate::failure::Failure;

/// The texts of the schemas in memory. A parsed schema takes a small multiple of its text.
const TEXT_BYTES_MAX: usize = 16 << 20;
const SCHEMAS_MAX: usize = 4_096;
/// The most unknown ids that are remembered. Binary data that only looks as if it had a schema id can name any number of them.
const MISSES_MAX: usize = 65_536;
/// How long an id counts as unknown. An import can bring its schema later.
const MISS_LASTS: Duration = Duration::from_millis(500);

/// Looks up schemas by their id or GUID in a registry, and caches them.
pub(crate) struct Source {
    server: Server,
    /// Held during a call, so that a schema is fetched once.
    cache: Mutex<Cache>,
}

/// A schema with its id. Some registries do not tell the id of a GUID.
pub(super) type FetchedSchema = (Option<i32>, Arc<Schema>);

#[derive(Default)]
struct Cache {
    schemas: HashMap<Mark, FetchedSchema>,
    text_bytes: usize,
    misses: HashMap<Mark, Deadline>,
}

impl Source {
    /// Checks the arguments. The first look-up connects.
    pub(crate) fn open(remote: &Remote, args: &RegistryArgs) -> Result<Source, Failure> {
        Ok(Source { server: super::server::open(remote, args)?, cache: Mutex::default() })
    }

    /// `None` if there is no such schema, or no registry. A denied or failed call is a failure.
    #[cfg(feature = "export")]
    pub(crate) async fn schema(&self, mark: Mark) -> Result<Option<Arc<Schema>>, Failure> {
        Ok(self.find(mark).await?.map(|(_, schema)| schema))
    }

    /// The subjects that have a schema. Empty if the registry does not tell.
    #[cfg(feature = "export")]
    pub(crate) async fn subjects(&self, id: i32) -> Vec<String> {
        let call = registry::Call::Uses { id, shown: registry::Shown::All };
        let uses: Vec<registry::Use> = Box::pin(self.server.get(call)).await.unwrap_or_default();
        uses.into_iter().map(|it| it.subject).collect()
    }

    /// Whether the last look-up has shown that the broker has no registry.
    pub(crate) fn is_absent(&self) -> bool {
        self.server.is_absent()
    }

    /// The schema with the id or GUID `mark`, from the cache or else from the registry. `None` if there is no such schema, or no
    /// registry.
    pub(super) async fn find(&self, mark: Mark) -> Result<Option<FetchedSchema>, Failure> {
        if matches!(mark, Mark::Id(..0)) {
            return Ok(None);
        }

        let mut cache = self.cache.lock().await;
        if let Some(found) = cache.schemas.get(&mark) {
            return Ok(Some(found.clone()));
        }
        if cache.misses.get(&mark).is_some_and(|until| !until.has_passed()) {
            return Ok(None);
        }

        match Box::pin(self.server.bundle(mark)).await {
            Ok(Some(bundle)) => cache.keep(mark, &bundle).map(Some),
            Err(failure) if !self.is_absent() => Err(failure.into()),
            _ => {
                if cache.misses.len() >= MISSES_MAX {
                    cache.misses.clear();
                }
                cache.misses.insert(mark, Deadline::after(MISS_LASTS));
                Ok(None)
            }
        }
    }
}

impl Cache {
    /// Parses a fetched schema and adds it to the cache. A full cache is emptied first.
    fn keep(&mut self, mark: Mark, bundle: &Bundle) -> Result<FetchedSchema, Failure> {
        let Bundle { definition, imports } = bundle;
        let schema = Schema::parse(definition.schema_type, &definition.schema, imports)
            .map_err(|why| Failure::failed(format!("schema {mark} cannot be read: {why}")))?;
        let bytes = definition.schema.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
        if self.schemas.len() >= SCHEMAS_MAX || self.text_bytes + bytes > TEXT_BYTES_MAX {
            self.schemas.clear();
            self.text_bytes = 0;
        }

        let id = match mark {
            Mark::Id(id) => Some(id),
            Mark::Guid(_) => Some(definition.id).filter(|id| *id > 0),
        };
        let found = (id, Arc::new(schema));
        self.text_bytes += bytes;
        self.schemas.insert(mark, found.clone());
        Ok(found)
    }
}
