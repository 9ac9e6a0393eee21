//! Starts the driver of mirrors, which also restores topics from backups.

use broker::Broker;

use crate::serve::adapter::{Entry, RequiredDriver};

pub(super) const ENTRY: Entry = Entry {
    listeners: &[],
    driver: Some(RequiredDriver {
        feature: "mirror",
        is_used: has_mirrors,
    }),
    adapter: cfg_select! {
        feature = "mirror" => Some(crate::serve::adapter::new_adapter::<built::Mirror>),
        _ => None,
    },
};

fn has_mirrors(broker: &Broker) -> bool {
    broker.image().mirrors().next().is_some()
}

#[cfg(feature = "mirror")]
mod built {
    use env::Env;
    use gateway::Gateway;

    use crate::serve::adapter::Adapter;

    #[derive(Default)]
    pub(super) struct Mirror;

    impl Adapter for Mirror {
        fn attach(&mut self, gateway: &Gateway, plain_env: &Env) {
            mirror::attach(gateway, plain_env.clone());
            gateway.register_admin_handler::<backup::RestoreRequest>();
        }

        #[cfg(feature = "http")]
        fn add_routes(&self, additions: &mut http::routes::Additions) {
            additions.routes.push(mirror::routes);
        }
    }
}
