//! Starts and stops the sending of notices.

use env::Env;
use gateway::Gateway;
use notify::Channels;

use crate::serve::adapter::{Adapter, Entry, StopPhase, new_adapter};
use crate::serve::failure::StartError;
use crate::serve::sockets::Binder;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[],
    driver: None,
    adapter: Some(new_adapter::<Notify>),
};

#[derive(Default)]
struct Notify {
    channels: Channels,
}

impl Adapter for Notify {
    /// Loads the channels that deliver notifications, so that a mistake in their file fails the
    /// start before it changes anything.
    #[env::boxed]
    async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
        if let Some(file) = &binder.config.notify.channels_file {
            self.channels =
                Channels::load(binder.env, file.as_ref()).map_err(StartError::Settings)?;
        }
        Ok(())
    }

    fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
        notify::attach(gateway, std::mem::take(&mut self.channels));
    }

    #[cfg(feature = "http")]
    fn add_routes(&self, additions: &mut http::routes::Additions) {
        additions.routes.push(notify::routes);
        additions.routes.push(notify::user_routes);
    }

    #[env::boxed]
    async fn stop(&mut self, phase: StopPhase, gateway: &Gateway) {
        if phase == StopPhase::FinishWork {
            notify::finish_attempts(gateway).await;
        }
    }
}
