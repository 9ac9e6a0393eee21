//! Starts the views for operators. They attach first, because the protocols register with them.

use env::Env;
use gateway::Gateway;

use crate::serve::adapter::{Adapter, Entry, new_adapter};

pub(super) const ENTRY: Entry = Entry {
    listeners: &[],
    driver: None,
    adapter: Some(new_adapter::<Insight>),
};

#[derive(Default)]
struct Insight;

impl Adapter for Insight {
    fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
        insight::attach(gateway);
    }
}
