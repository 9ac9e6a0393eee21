//! Finds the schemas that records name, and remembers them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use registry::{SchemaId, SchemaWithImports};
use schemas::Schema;
use tokio::sync::Mutex;

use super::server::RegistryClient;
use crate::cli::RegistryArgs;
use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;

/// The texts of the schemas in memory. A parsed schema takes a small multiple of its text.
const TEXT_BYTES_MAX: usize = 16 << 20;
const SCHEMAS_MAX: usize = 4_096;
/// The most unknown ids that are remembered. Binary data that only looks as if it had a schema id
/// can name any number of them.
const MISSES_MAX: usize = 65_536;
/// How long an id counts as unknown. An import can bring its schema later.
const MISS_TTL: Duration = Duration::from_millis(500);

/// Looks up schemas by their id or GUID in a registry, and caches them.
pub(crate) struct SchemaCache {
    registry: RegistryClient,
    /// Held during a call, so that a schema is fetched once.
    entries: Mutex<CacheEntries>,
}

/// A schema with its id. Some registries do not tell the id of a GUID.
pub(super) type FetchedSchema = (Option<i32>, Arc<Schema>);

#[derive(Default)]
struct CacheEntries {
    schemas: HashMap<SchemaId, FetchedSchema>,
    text_bytes: usize,
    misses: HashMap<SchemaId, Deadline>,
}

impl SchemaCache {
    /// Checks the arguments. The first look-up connects.
    pub(crate) fn open(
        connection: &ConnectionArgs,
        args: &RegistryArgs,
    ) -> Result<SchemaCache, Failure> {
        Ok(SchemaCache {
            registry: super::server::open_registry(connection, args)?,
            entries: Mutex::default(),
        })
    }

    /// `None` if there is no such schema, or no registry. A denied or failed call is a failure.
    #[cfg(feature = "export")]
    pub(crate) async fn schema(&self, schema_id: SchemaId) -> Result<Option<Arc<Schema>>, Failure> {
        Ok(self
            .get_or_fetch(schema_id)
            .await?
            .map(|(_, schema)| schema))
    }

    /// The subjects that have a schema. Empty if the registry does not tell.
    #[cfg(feature = "export")]
    pub(crate) async fn subjects_using(&self, id: i32) -> Vec<String> {
        let call = registry::RegistryCall::Uses {
            id,
            shown: registry::DeletedFilter::All,
        };
        let uses: Vec<registry::SubjectVersionRef> =
            Box::pin(self.registry.get(call)).await.unwrap_or_default();
        uses.into_iter().map(|usage| usage.subject).collect()
    }

    /// Whether the last look-up has shown that the broker has no registry.
    pub(crate) fn lacks_registry(&self) -> bool {
        self.registry.is_absent()
    }

    /// Returns the schema with this id or GUID, from the cache or else from the registry. Returns
    /// `None` if there is no such schema, or no registry. A miss is cached briefly too, because
    /// binary data can look as if it had a schema id.
    pub(super) async fn get_or_fetch(
        &self,
        schema_id: SchemaId,
    ) -> Result<Option<FetchedSchema>, Failure> {
        // No schema has a negative id.
        if matches!(schema_id, SchemaId::Id(..0)) {
            return Ok(None);
        }

        let mut cache = self.entries.lock().await;
        if let Some(cached) = cache.schemas.get(&schema_id) {
            return Ok(Some(cached.clone()));
        }
        if cache
            .misses
            .get(&schema_id)
            .is_some_and(|expiry| !expiry.has_passed())
        {
            return Ok(None);
        }

        match Box::pin(self.registry.fetch_bundle(schema_id)).await {
            Ok(Some(bundle)) => cache.insert(schema_id, &bundle).map(Some),
            Err(failure) if !self.lacks_registry() => Err(failure.into()),
            _ => {
                if cache.misses.len() >= MISSES_MAX {
                    cache.misses.clear();
                }
                cache.misses.insert(schema_id, Deadline::after(MISS_TTL));
                Ok(None)
            }
        }
    }
}

impl CacheEntries {
    /// Parses a fetched schema, which `bundle` has together with its imports, and adds it to the
    /// cache. A full cache is emptied first.
    fn insert(
        &mut self,
        schema_id: SchemaId,
        bundle: &SchemaWithImports,
    ) -> Result<FetchedSchema, Failure> {
        let SchemaWithImports {
            definition,
            imports,
        } = bundle;
        let schema = Schema::parse(definition.schema_type, &definition.schema, imports).map_err(
            |error| Failure::failed(format!("schema {schema_id} cannot be read: {error}")),
        )?;
        let bytes = definition.schema.len()
            + imports
                .iter()
                .map(|import| import.text.len())
                .sum::<usize>();
        if self.schemas.len() >= SCHEMAS_MAX || self.text_bytes + bytes > TEXT_BYTES_MAX {
            self.schemas.clear();
            self.text_bytes = 0;
        }

        let id = match schema_id {
            SchemaId::Id(id) => Some(id),
            SchemaId::Guid(_) => Some(definition.id).filter(|id| *id > 0),
        };
        let fetched = (id, Arc::new(schema));
        self.text_bytes += bytes;
        self.schemas.insert(schema_id, fetched.clone());
        Ok(fetched)
    }
}
