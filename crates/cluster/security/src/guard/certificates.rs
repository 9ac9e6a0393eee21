//! The node's certificates over time: reloads, renewals and warnings.

use std::sync::Arc;

use super::Guard;
use crate::certificate::Certificate;
use crate::limits::{DAY_MS, EXPIRY_NOTICE_MS, RELOAD_EVERY};

impl Guard {
    /// Whether a listener has TLS.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.keyrings().next().is_some()
    }

    /// The certificates that this node shows. The first one expires first.
    #[must_use]
    pub fn certificates(&self) -> Vec<Certificate> {
        let mut all: Vec<_> =
            self.keyrings().flat_map(|it| it.current.load().chain.clone()).collect();
        all.sort_by_key(|it| it.expires_ms);
        all.dedup();
        all
    }

    /// Keeps the certificates up to date for as long as the node runs.
    #[env::boxed]
    pub async fn watch_certificates(self: Arc<Guard>) {
        let mut checked_on = None;
        while self.has_certificate() {
            let today = self.env.clock.wall_ms() / DAY_MS;
            let guard = self.clone();
            let is_new_day = checked_on.replace(today) != Some(today);
            let _ = env::blocking(move || guard.tend_certificates(is_new_day)).await;
            env::clock::sleep(RELOAD_EVERY).await;
        }
    }

    fn tend_certificates(&self, is_new_day: bool) {
        if let Some(authority) = self.authority.as_ref().filter(|_| is_new_day)
            && let Err(error) = authority.renew_if_due(&self.env, &self.folder, &self.hosts)
        {
            tracing::error!(%error, "cannot renew the certificate");
        }

        let mut is_reloaded = false;
        for keyring in self.keyrings() {
            match keyring.reload(&self.env) {
                Ok(is_new) => is_reloaded |= is_new,
                Err(error) => {
                    tracing::warn!(%error, "cannot load new certificates; the old ones stay in use");
                }
            }
        }

        if is_reloaded {
            tracing::info!("loaded new certificates");
        } else if !is_new_day {
            return;
        }

        for Certificate { subject, expires_ms, .. } in self.certificates() {
            match expires_ms - self.env.clock.wall_ms() {
                ..=0 => tracing::error!(subject, "a certificate has expired; replace it"),
                left @ ..EXPIRY_NOTICE_MS => tracing::warn!(
                    subject,
                    days = left / DAY_MS,
                    "a certificate expires soon; replace it"
                ),
                _ => {}
            }
        }
    }
}
