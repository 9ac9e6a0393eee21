//! Starts the schema registry. Every build stores schemas, but only one with the feature `registry`
//! serves their API.

use env::Env;
use gateway::Gateway;

use crate::serve::adapter::{Adapter, Entry, new_adapter};

pub(super) const ENTRY: Entry = Entry {
    listeners: &[],
    driver: None,
    adapter: Some(new_adapter::<Registry>),
};

#[derive(Default)]
struct Registry;

impl Adapter for Registry {
    fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
        schema_registry::attach(gateway);
    }

    #[cfg(all(feature = "http", feature = "registry"))]
    fn add_routes(&self, additions: &mut http::routes::Additions) {
        additions.compat_routes.push(schema_registry::routes);
        additions.registry = Some(&schema_registry::RegistryApi);
    }
}
