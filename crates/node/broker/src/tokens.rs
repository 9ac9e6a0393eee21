//! Delegation tokens (KIP-48): creates, renews, expires and lists them. Expired tokens are removed
//! when a new one is created.
//!
//! A token logs in without the credential that requested it, so the revocation of a certificate's
//! key has to end tokens too.

use access::{Action, DelegationToken, PolicyChange, PolicyError, Resource, ResourceKind, Secret};
use security::Caller;

use crate::policy::Accounts;
use replicas::error::QuorumUnavailable;

/// The most removals of tokens in one entry of the metadata log.
const REMOVALS_PER_ENTRY_MAX: usize = 500;

/// Why a request about delegation tokens is rejected.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The caller has not logged in, has done so with a token, or its login has ended.
    #[error("tokens need authentication with something other than a token")]
    NotAllowed,
    /// `delegation.token.secret.key` is not set.
    #[error("delegation tokens are off")]
    Disabled,
    /// A principal is not a user.
    #[error("owners and renewers are of the type User")]
    NotUser,
    /// The caller is neither owner, requester nor renewer.
    #[error("the token belongs to others")]
    NotOwner,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The token does not exist, or breaks a limit.
    #[error(transparent)]
    Invalid(#[from] PolicyError),
    /// The change could not be stored.
    #[error(transparent)]
    Quorum(#[from] QuorumUnavailable),
}

impl Accounts {
    /// Creates a delegation token for `owner`, and returns it with its secret. The caller's
    /// permission for that owner has been checked. `lifetime_ms` can only shorten the configured
    /// maximum. Also removes all expired tokens.
    #[env::boxed]
    pub async fn create_token(
        &self,
        caller: &Caller,
        owner: String,
        renewers: Vec<String>,
        lifetime_ms: Option<i64>,
    ) -> Result<(DelegationToken, Secret), TokenError> {
        let authorities = self
            .guard
            .trusted_ca_keys_of(caller)
            .ok_or(TokenError::NotAllowed)?;
        let random = security::random_text(&self.node.env);
        // The id records the caller's certificate key and CAs, so that revoking them ends the
        // token.
        let id = DelegationToken::new_id(&random, caller.key_id(), &authorities);
        let secret = self.token_secret(caller, &id)?;
        if !renewers
            .iter()
            .chain([&owner])
            .all(|principal| principal.starts_with("User:"))
        {
            return Err(TokenError::NotUser);
        }

        let config = self.node.config();
        let now_ms = self.node.env.clock.wall_ms();
        let lifetime_ms = lifetime_ms
            .unwrap_or(i64::MAX)
            .min(config.security.token_lifetime_ms_max);
        let token = DelegationToken {
            id,
            owner,
            requester: caller.principal().to_owned(),
            renewers,
            issued_ms: now_ms,
            expires_ms: now_ms.saturating_add(lifetime_ms.min(config.security.token_lifetime_ms)),
            expires_ms_max: now_ms.saturating_add(lifetime_ms),
        };

        let policy = self.guard.policy();
        let expired = policy
            .tokens()
            .values()
            .filter(|token| token.expires_ms <= now_ms);
        let removals = expired.map(|token| PolicyChange::SetTokenExpiry {
            id: token.id.clone(),
            expires_ms: None,
        });
        let changes = removals
            .chain([PolicyChange::AddToken(token.clone())])
            .collect();
        // Only the last result, that of the new token, matters.
        self.change_policy(caller, changes)
            .await?
            .pop()
            .transpose()?;
        Ok((token, secret))
    }

    /// Renews the delegation token with this secret, so that it expires after `period_ms`, or
    /// without a period ends it now. Returns its expiry time. The token has to belong to the
    /// caller.
    #[env::boxed]
    pub async fn expire_token(
        &self,
        caller: &Caller,
        secret: &[u8],
        period_ms: Option<i64>,
    ) -> Result<i64, TokenError> {
        // Only a check: this fails if the caller may not use tokens, or tokens are off.
        self.token_secret(caller, "")?;
        let policy = self.newest_policy().await?;
        let now_ms = self.node.env.clock.wall_ms();
        let has_secret = |token: &&DelegationToken| {
            self.guard
                .token_secret(&token.id)
                .is_some_and(|token_secret| token_secret.matches(secret))
        };
        let token = policy
            .tokens()
            .values()
            .find(has_secret)
            .ok_or(PolicyError::NotFound)?;
        if !token.belongs_to(caller.principal()) {
            return Err(TokenError::NotOwner);
        }
        if period_ms.is_some() && token.expires_ms <= now_ms {
            return Err(TokenError::Expired);
        }

        let expires_ms = period_ms.map(|ms| now_ms.saturating_add(ms).min(token.expires_ms_max));
        let change = PolicyChange::SetTokenExpiry {
            id: token.id.clone(),
            expires_ms,
        };
        self.change_policy(caller, vec![change])
            .await?
            .pop()
            .transpose()?;
        Ok(expires_ms.unwrap_or(now_ms))
    }

    /// The valid delegation tokens that a caller may see. The secret is empty unless the token
    /// belongs to the caller.
    pub fn describe_tokens(
        &self,
        caller: &Caller,
    ) -> Result<Vec<(DelegationToken, Secret)>, TokenError> {
        // Only a check: this fails if the caller may not use tokens, or tokens are off.
        self.token_secret(caller, "")?;
        let policy = self.guard.policy();
        let now_ms = self.node.env.clock.wall_ms();
        let is_permitted =
            |action, kind, name: &str| self.guard.permits(caller, action, Resource { kind, name });
        let valid_tokens = (policy.tokens().values())
            .filter(|token| now_ms < token.expires_ms && self.guard.trusts_token(token));
        let visible_tokens = valid_tokens.filter_map(|token| {
            let belongs_to_caller = token.belongs_to(caller.principal());
            let secret = if belongs_to_caller {
                self.guard.token_secret(&token.id)
            } else {
                None
            };
            let is_visible = secret.is_some()
                || is_permitted(Action::Describe, ResourceKind::DelegationToken, &token.id)
                || is_permitted(Action::DescribeTokens, ResourceKind::User, &token.owner);
            is_visible.then(|| (token.clone(), secret.unwrap_or_default()))
        });
        Ok(visible_tokens.collect())
    }

    /// Revokes a certificate's key for a caller whose permission has been checked. `subject` is
    /// that of the certificate, or empty if it is unknown.
    ///
    /// The key's holder could have read the secret of any delegation token of its principal. So all
    /// tokens of that principal are ended too. The principal is found from `subject`, and from the
    /// tokens that were requested with the key.
    ///
    /// The tokens are ended twice. The first pass runs before the revocation, because a cluster
    /// that mirrors this one would not retry it for a key that is already revoked. The second pass
    /// ends the tokens that were created in between.
    #[env::boxed]
    pub async fn revoke_key(
        &self,
        caller: &Caller,
        key_id: String,
        subject: String,
    ) -> Result<Result<(), PolicyError>, QuorumUnavailable> {
        let mut principals = if subject.is_empty() {
            Vec::new()
        } else {
            self.guard.principals_of_subject(&subject)
        };
        let policy = self.newest_policy().await?;
        for token in policy.tokens().values() {
            if token.key_id() == Some(key_id.as_str()) && !principals.contains(&token.requester) {
                principals.push(token.requester.clone());
            }
        }

        // A revocation that will be rejected ends no token. The key's own tokens stay for now, so
        // that a retry learns the principal too.
        let revocation = PolicyChange::RevokeKey {
            id: key_id.clone(),
            subject,
        };
        if policy.check(&revocation).is_ok() {
            self.remove_tokens(caller, Some(principals.as_slice()), Some(key_id.as_str()))
                .await?;
            // A node that uses this key has to replace it first, or the others would reject it.
            self.node
                .broadcast_to_live_nodes(&crate::node_keys::ReplaceKey(key_id.clone()))
                .await;
        }

        if let Some(Err(error)) = self.change_policy(caller, vec![revocation]).await?.pop() {
            return Ok(Err(error));
        }
        self.revoke_tokens(caller, Some(principals)).await?;
        Ok(Ok(()))
    }

    /// Ends the tokens that belong to one of `principals`, or all tokens for `None`. The caller's
    /// permission has been checked. Returns how many tokens have ended.
    #[env::boxed]
    pub async fn revoke_tokens(
        &self,
        caller: &Caller,
        principals: Option<Vec<String>>,
    ) -> Result<usize, QuorumUnavailable> {
        self.remove_tokens(caller, principals.as_deref(), None)
            .await
    }

    /// Ends the delegation tokens that belong to one of `principals`, or all for `None`. Keeps
    /// those that were requested with the certificate key `spared_key`. Returns how many have
    /// ended.
    async fn remove_tokens(
        &self,
        caller: &Caller,
        principals: Option<&[String]>,
        spared_key: Option<&str>,
    ) -> Result<usize, QuorumUnavailable> {
        let policy = self.newest_policy().await?;
        let mut removals = Vec::new();
        for token in policy.tokens().values() {
            let is_spared = spared_key.is_some() && token.key_id() == spared_key;
            if !is_spared
                && principals.is_none_or(|principals_to_revoke| {
                    principals_to_revoke
                        .iter()
                        .any(|principal| token.belongs_to(principal))
                })
            {
                removals.push(PolicyChange::SetTokenExpiry {
                    id: token.id.clone(),
                    expires_ms: None,
                });
            }
        }

        let mut ended_count = 0;
        for chunk in removals.chunks(REMOVALS_PER_ENTRY_MAX) {
            // A removal is rejected only if its token is already gone.
            let results = self.change_policy(caller, chunk.to_vec()).await?;
            ended_count += results.iter().filter(|result| result.is_ok()).count();
        }
        Ok(ended_count)
    }

    /// The secret of the delegation token with this id. Fails if the caller may not use tokens at
    /// all, or they are off.
    fn token_secret(&self, caller: &Caller, id: &str) -> Result<Secret, TokenError> {
        if self.guard.is_revoked(caller) || !caller.may_manage_tokens() {
            return Err(TokenError::NotAllowed);
        }
        self.guard.token_secret(id).ok_or(TokenError::Disabled)
    }
}
