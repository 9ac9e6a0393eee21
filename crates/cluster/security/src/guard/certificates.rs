//! The node's certificates over time: a new authority, revocations, reloads, renewals and warnings.
//!
//! A check of the files runs every few seconds, on a blocking thread. It holds the lock of
//! [`LastCertificateCheck`], so two never overlap.

use std::sync::Arc;

use super::last_check::LastCertificateCheck;
use super::{ListenerState, SecurityGuard};
use crate::authority::CertificateAuthority;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::limits::{DAY_MS, EXPIRY_NOTICE_MS, RELOAD_EVERY};
use crate::security_dir::{ReadableBy, write_if_changed};
use crate::tls::renewal::CertificateAudience;

/// A listener that keeps its old certificate, because its new files cannot work.
#[derive(Clone, Debug)]
pub struct RejectedCertificate {
    /// The listener's name.
    pub listener: String,
    /// What is wrong with the files.
    pub reason: SetupError,
}

impl SecurityGuard {
    /// Whether a listener has TLS.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.keyrings().next().is_some()
    }

    /// The certificates that this node's listeners present, with their issuers, sorted by expiry.
    #[must_use]
    pub fn certificates(&self) -> Vec<Certificate> {
        let mut certificates: Vec<_> = self
            .keyrings()
            .flat_map(|keyring| keyring.tls_configs.load().material.chain.clone())
            .collect();
        certificates.sort_by_key(|certificate| certificate.expires_ms);
        certificates.dedup();
        certificates
    }

    /// The listeners that still use their old certificate because the new files were rejected, each
    /// with the reason.
    #[must_use]
    pub fn rejected_certificates(&self) -> Vec<RejectedCertificate> {
        let rejected = self.listeners.iter().filter_map(|listener| {
            let reason = listener.keyring.as_ref()?.rejection.lock().clone()?;
            Some(RejectedCertificate {
                listener: listener.settings.name.clone(),
                reason,
            })
        });
        rejected.collect()
    }

    /// Says why the key `key_id` must not be revoked: it is a CA's, or this node needs it and
    /// cannot replace it. `None` if it may be.
    #[must_use]
    pub fn reason_not_to_revoke(&self, key_id: &str) -> Option<&'static str> {
        if self
            .keyrings()
            .any(|keyring| keyring.has_authority_with_key(key_id))
        {
            return Some(
                "That is the key of a CA, which cannot be revoked. Replace the CA instead.",
            );
        }
        self.keyrings().any(|keyring| keyring.depends_on_key(key_id)).then_some(
            "This node still uses that key, and the others would lock it out. Give it a new key and certificate first.",
        )
    }

    /// The principals that a certificate with this subject logs in as. Each listener has its own
    /// mapping rules.
    #[must_use]
    pub fn principals_of_subject(&self, subject: &str) -> Vec<String> {
        let users = self
            .keyrings()
            .filter_map(|keyring| keyring.principal_mapping.user_of(subject));
        users.map(|user| access::principal_of(&user)).collect()
    }

    /// Replaces this node's key and certificate, if `key_id` is its current key and the cluster's
    /// own CA has certified it. Does nothing otherwise. Blocks on the disk.
    pub fn replace_key(&self, key_id: &str) {
        let Some(authority) = self.authority.load_full() else {
            return;
        };
        if self.managed_key_id().as_deref() != Some(key_id) {
            return;
        }
        let check_lock = self.last_certificate_check.lock();
        // `|_| true` treats the old certificate as revoked, which forces the renewal. An error can
        // be ignored: once the key is revoked, the next periodic check tries again and reports it.
        let _ = authority.renew_if_due(
            &self.env,
            &self.security_dir,
            &self.certificate_hosts,
            |_| true,
        );
        drop(check_lock);
        self.check_certificates();
    }

    /// Checks the certificate files periodically, until the future is dropped. Returns at once if
    /// no listener has TLS.
    #[env::boxed]
    pub async fn watch_certificates(self: Arc<SecurityGuard>) {
        while self.has_certificate() {
            let guard = self.clone();
            let _ = env::blocking(move || guard.check_certificates()).await;
            env::clock::sleep(RELOAD_EVERY).await;
        }
    }

    /// One periodic check: loads changed CA and certificate files, renews the node's certificate if
    /// it is due, closes the connections of peers that are no longer trusted, and warns of expiry.
    fn check_certificates(&self) {
        let mut last_check = self.last_certificate_check.lock();
        let day = Some(self.env.clock.wall_ms() / DAY_MS);
        let is_new_day = day != last_check.day;
        let revoked = self.revoked_keys.0.load_full();
        let has_new_revocations = !Arc::ptr_eq(&revoked, &last_check.revoked);

        let ca_changed = self.reload_authority();
        // The daily write renews the node's certificate before it expires, and a failed write is
        // retried.
        let should_write = ca_changed == Ok(true)
            || is_new_day
            || has_new_revocations
            || last_check.failure.is_some();
        let write_result = if should_write {
            self.update_security_files()
        } else {
            Ok(())
        };
        let failure = ca_changed.and(write_result).err();
        // Log an error only once, because this check repeats every few seconds.
        if let Some(error) = &failure
            && failure != last_check.failure
        {
            tracing::error!(%error, "cannot update the certificates; the old ones stay in use");
        }

        let is_reloaded = self.reload_keyrings();
        if is_reloaded {
            self.update_trusted_cas();
        }
        if is_reloaded || has_new_revocations {
            let closed: usize = self
                .keyrings()
                .map(|keyring| keyring.close_untrusted())
                .sum();
            if closed > 0 {
                tracing::info!(
                    closed,
                    "closed connections whose certificates no longer count"
                );
            }
        }

        if is_reloaded || is_new_day {
            self.warn_of_expiry();
        }
        *last_check = LastCertificateCheck {
            day,
            revoked,
            failure,
        };
    }

    /// Reads the cluster's CA from its file again, and puts it in force if the operator has changed
    /// it. Returns whether it has changed.
    pub(super) fn reload_authority(&self) -> Result<bool, SetupError> {
        let Some(current) = self.authority.load_full() else {
            return Ok(false);
        };
        let path = self.config.authority_location.clone();
        let on_disk = CertificateAuthority::from_file(
            &self.env,
            path.unwrap_or_else(|| self.security_dir.ca_key_file()),
        )?;
        if on_disk.trusted_pem() == current.trusted_pem() {
            return Ok(false);
        }

        let subjects: Vec<_> = on_disk
            .certificates()?
            .into_iter()
            .map(|certificate| certificate.subject)
            .collect();
        let subjects = subjects.join("; ");
        tracing::info!(authorities = subjects, "the cluster's CA has changed");
        self.audit_change(
            &self.local_node_caller(),
            "ChangeAuthority",
            &subjects,
            "done",
        );

        // The key for the fake credentials of unknown users is derived from the CA.
        self.decoy_key.store(Arc::new(super::decoy_key(&on_disk)));
        self.authority.store(Some(Arc::new(on_disk)));
        Ok(true)
    }

    /// Writes the trusted CAs and the revoked keys to the node's security directory, and renews the
    /// node's certificate there if it is due.
    pub(super) fn update_security_files(&self) -> Result<(), SetupError> {
        if let Some(authority) = self.authority.load_full() {
            let is_revoked =
                |certificate: &Certificate| self.revoked_keys.contains(&certificate.key_id);
            authority.save_trusted(&self.env, &self.security_dir)?;
            authority.renew_if_due(
                &self.env,
                &self.security_dir,
                &self.certificate_hosts,
                is_revoked,
            )?;
        }
        self.revoked_keys.save(&self.env, &self.security_dir)
    }

    /// Stores the CA with its key in the node's security directory, unless one is there. If
    /// `cluster.authority.location` is set, stores only that path.
    pub(super) fn store_authority(
        &self,
        authority: &CertificateAuthority,
    ) -> Result<(), SetupError> {
        let location_file = self.security_dir.ca_location_file();
        if let Some(path) = &self.config.authority_location {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            return write_if_changed(
                &self.env,
                &location_file,
                path.to_string_lossy().as_bytes(),
                ReadableBy::Everybody,
            );
        }

        if self.env.disk.exists(&self.security_dir.ca_key_file()) {
            return Ok(());
        }
        authority.save(&self.env, &self.security_dir)
    }

    /// Reloads the keystore and truststore of each TLS listener. Logs each reason for rejecting new
    /// files once. Returns whether any listener has new certificates.
    fn reload_keyrings(&self) -> bool {
        let authority = self.authority.load_full();
        let mut is_reloaded = false;
        for listener in &self.listeners {
            let Some(keyring) = &listener.keyring else {
                continue;
            };
            let previous_rejection = keyring.rejection.lock().clone();
            is_reloaded |= keyring.reload(
                &self.env,
                authority.as_deref(),
                self.certificate_audience(listener),
            ) == Ok(true);

            let rejection = keyring.rejection.lock().clone();
            if let Some(error) =
                rejection.filter(|error| Some(error) != previous_rejection.as_ref())
            {
                tracing::warn!(%error, "cannot load new certificates; the old ones stay in use");
            }
        }

        if is_reloaded {
            tracing::info!("loaded new certificates");
        }
        is_reloaded
    }

    /// Says who checks this listener's certificate: clients of its advertised host, and possibly
    /// other nodes.
    pub(super) fn certificate_audience<'a>(
        &self,
        listener: &'a ListenerState,
    ) -> CertificateAudience<'a> {
        CertificateAudience {
            host: listener.advertised_host.as_deref(),
            has_nodes: listener.is_inter_broker && !self.cluster_nodes.is_alone(),
        }
    }

    /// Logs an error for each of this node's certificates that has expired, and a warning for each
    /// that expires soon.
    fn warn_of_expiry(&self) {
        for Certificate {
            subject,
            expires_ms,
            ..
        } in self.certificates()
        {
            match expires_ms - self.env.clock.wall_ms() {
                ..=0 => tracing::error!(subject, "a certificate has expired; replace it"),
                remaining_ms @ ..EXPIRY_NOTICE_MS => tracing::warn!(
                    subject,
                    days = remaining_ms / DAY_MS,
                    "a certificate expires soon; replace it"
                ),
                _ => {}
            }
        }
    }
}
