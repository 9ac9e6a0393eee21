//! The node's certificates over time: a new authority, revocations, reloads, renewals and warnings.
//!
//! A pass over the files runs every few seconds, on a blocking thread. It holds the lock of [`LastPass`], so two never overlap.

use std::sync::Arc;

use super::last_pass::LastPass;
use super::{Gate, Guard};
use crate::authority::Authority;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::folder::{Readers, update};
use crate::limits::{DAY_MS, EXPIRY_NOTICE_MS, RELOAD_EVERY};
use crate::tls::renewal::Audience;

/// A listener that keeps its old certificate, because its new files cannot work.
#[derive(Clone, Debug)]
pub struct RefusedCertificate {
    /// The listener's name.
    pub listener: String,
    /// What is wrong with the files.
    pub reason: SetupError,
}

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
            self.keyrings().flat_map(|it| it.current.load().material.chain.clone()).collect();
        all.sort_by_key(|it| it.expires_ms);
        all.dedup();
        all
    }

    /// The listeners whose files this node has not loaded.
    #[must_use]
    pub fn refused_certificates(&self) -> Vec<RefusedCertificate> {
        let refused = self.gates.iter().filter_map(|gate| {
            let reason = gate.keyring.as_ref()?.refusal.lock().clone()?;
            Some(RefusedCertificate { listener: gate.settings.name.clone(), reason })
        });
        refused.collect()
    }

    /// Returns the reason to refuse a revocation: the key is an authority's, or this node needs it and cannot replace it.
    #[must_use]
    pub fn objection_to_revoking(&self, key_id: &str) -> Option<&'static str> {
        if self.keyrings().any(|keyring| keyring.has_authority_with_key(key_id)) {
            return Some(
                "That is the key of a CA, which cannot be revoked. Replace the CA instead.",
            );
        }
        self.keyrings().any(|keyring| keyring.depends_on_key(key_id)).then_some(
            "This node still uses that key, and the others would lock it out. Give it a new key and certificate first.",
        )
    }

    /// The principals that a certificate with this subject logs in as. Each listener has its own mapping rules.
    #[must_use]
    pub fn principals_of_subject(&self, subject: &str) -> Vec<String> {
        let users = self.keyrings().filter_map(|keyring| keyring.mapping.user(subject));
        users.map(|user| access::principal_of(&user)).collect()
    }

    /// Issues this node a new key, if the cluster has issued the one with `key_id` to it. Blocks.
    pub fn replace_key(&self, key_id: &str) {
        let Some(authority) = self.authority.load_full() else { return };
        if self.managed_key_id().as_deref() != Some(key_id) {
            return;
        }
        let pass = self.last_certificate_pass.lock();
        // After a failure, the revocation makes the next pass try again, and report it.
        let _ = authority.renew_if_due(&self.env, &self.folder, &self.hosts, |_| true);
        drop(pass);
        self.check_certificates();
    }

    /// Keeps the certificates up to date until the future is dropped. Returns at once if no listener has TLS.
    #[env::boxed]
    pub async fn watch_certificates(self: Arc<Guard>) {
        while self.has_certificate() {
            let guard = self.clone();
            let _ = env::blocking(move || guard.check_certificates()).await;
            env::clock::sleep(RELOAD_EVERY).await;
        }
    }

    /// One pass: takes over changed files, renews what is due, and closes the connections of peers that no longer count.
    fn check_certificates(&self) {
        let mut last = self.last_certificate_pass.lock();
        let day = Some(self.env.clock.wall_ms() / DAY_MS);
        let is_new_day = day != last.day;
        let revoked = self.revoked_keys.0.load_full();
        let has_revocations = !Arc::ptr_eq(&revoked, &last.revoked);

        let followed = self.follow_authority();
        let is_due =
            followed == Ok(true) || is_new_day || has_revocations || last.failure.is_some();
        let written = if is_due { self.update_folder() } else { Ok(()) };
        let failure = followed.and(written).err();
        if let Some(error) = &failure
            && failure != last.failure
        {
            tracing::error!(%error, "cannot update the certificates; the old ones stay in use");
        }

        let is_reloaded = self.reload_keyrings();
        if is_reloaded {
            self.review_token_authorities();
        }
        if is_reloaded || has_revocations {
            let closed: usize = self.keyrings().map(|keyring| keyring.close_untrusted()).sum();
            if closed > 0 {
                tracing::info!(closed, "closed connections whose certificates no longer count");
            }
        }

        if is_reloaded || is_new_day {
            self.warn_of_expiry();
        }
        *last = LastPass { day, revoked, failure };
    }

    /// Reads the authority's file again. Returns whether the operator has changed it.
    pub(super) fn follow_authority(&self) -> Result<bool, SetupError> {
        let Some(current) = self.authority.load_full() else { return Ok(false) };
        let path = self.config.authority_location.clone();
        let found = Authority::in_file(&self.env, path.unwrap_or_else(|| self.folder.authority()))?;
        if found.trusted_pem() == current.trusted_pem() {
            return Ok(false);
        }

        let subjects: Vec<_> = found.certificates()?.into_iter().map(|it| it.subject).collect();
        let subjects = subjects.join("; ");
        tracing::info!(authorities = subjects, "the cluster's CA has changed");
        self.changed(&self.own_node(), "ChangeAuthority", &subjects, "done");

        self.decoy_key.store(Arc::new(super::decoy_key(&found)));
        self.authority.store(Some(Arc::new(found)));
        Ok(true)
    }

    /// Writes the files that follow from the authority and from the revoked keys. That renews the node's certificate if it is due.
    pub(super) fn update_folder(&self) -> Result<(), SetupError> {
        if let Some(authority) = self.authority.load_full() {
            let is_revoked = |own: &Certificate| self.revoked_keys.contains(&own.key_id);
            authority.save_trusted(&self.env, &self.folder)?;
            authority.renew_if_due(&self.env, &self.folder, &self.hosts, is_revoked)?;
        }
        self.revoked_keys.save(&self.env, &self.folder)
    }

    /// Stores a new authority's key in the folder, or notes there that a setting names its place.
    pub(super) fn store_authority(&self, authority: &Authority) -> Result<(), SetupError> {
        let note = self.folder.authority_location();
        if let Some(path) = &self.config.authority_location {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            return update(&self.env, &note, path.to_string_lossy().as_bytes(), Readers::Everybody);
        }

        if self.env.disk.exists(&self.folder.authority()) {
            return Ok(());
        }
        authority.save(&self.env, &self.folder)
    }

    /// Returns whether any listener has new certificates.
    fn reload_keyrings(&self) -> bool {
        let authority = self.authority.load_full();
        let mut is_reloaded = false;
        for gate in &self.gates {
            let Some(keyring) = &gate.keyring else { continue };
            let logged = keyring.refusal.lock().clone();
            is_reloaded |=
                keyring.reload(&self.env, authority.as_deref(), self.audience(gate)) == Ok(true);

            let refusal = keyring.refusal.lock().clone();
            if let Some(error) = refusal.filter(|error| Some(error) != logged.as_ref()) {
                tracing::warn!(%error, "cannot load new certificates; the old ones stay in use");
            }
        }

        if is_reloaded {
            tracing::info!("loaded new certificates");
        }
        is_reloaded
    }

    pub(super) fn audience<'a>(&self, gate: &'a Gate) -> Audience<'a> {
        Audience {
            host: gate.advertised_host.as_deref(),
            has_nodes: gate.is_for_nodes && !self.members.is_alone(),
        }
    }

    fn warn_of_expiry(&self) {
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
