//! Delegation tokens (KIP-48): creates, renews, expires and lists them. Expired tokens are removed when a new one is created.

use access::{Action, Change, Invalid, Resource, ResourceKind, Secret, Token};
use security::Caller;

use crate::policy::Accounts;
use replicas::error::QuorumUnavailable;

/// Why a request about tokens is refused.
#[derive(Debug, thiserror::Error)]
pub enum TokenRefusal {
    /// The caller has not logged in, or has done so with a token.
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
    Invalid(#[from] Invalid),
    /// The change could not be stored.
    #[error(transparent)]
    Quorum(#[from] QuorumUnavailable),
}

impl Accounts {
    /// Creates a token for `owner`, which the caller may do. `lifetime_ms` can only shorten the longest lifetime.
    #[env::boxed]
    pub async fn create_token(
        &self,
        caller: &Caller,
        owner: String,
        renewers: Vec<String>,
        lifetime_ms: Option<i64>,
    ) -> Result<(Token, Secret), TokenRefusal> {
        let id = security::random_text(&self.node.env);
        let secret = self.token_secret(caller, &id)?;
        if !renewers.iter().chain([&owner]).all(|it| it.starts_with("User:")) {
            return Err(TokenRefusal::NotUser);
        }

        let config = self.node.config();
        let now_ms = self.node.env.clock.wall_ms();
        let lifetime_ms =
            lifetime_ms.unwrap_or(i64::MAX).min(config.security.token_lifetime_ms_max);
        let token = Token {
            id,
            owner,
            requester: caller.principal().to_owned(),
            renewers,
            issued_ms: now_ms,
            expires_ms: now_ms.saturating_add(lifetime_ms.min(config.security.token_lifetime_ms)),
            expires_ms_max: now_ms.saturating_add(lifetime_ms),
        };

        let policy = self.guard.policy();
        let expired = policy.tokens().values().filter(|it| it.expires_ms <= now_ms);
        let removals =
            expired.map(|it| Change::SetTokenExpiry { id: it.id.clone(), expires_ms: None });
        let changes = removals.chain([Change::AddToken(token.clone())]).collect();
        self.change_policy(caller, changes).await?.pop().transpose()?;
        Ok((token, secret))
    }

    /// Lets the token with this secret expire after `period_ms`, or ends it now. Returns its expiry.
    #[env::boxed]
    pub async fn expire_token(
        &self,
        caller: &Caller,
        secret: &[u8],
        period_ms: Option<i64>,
    ) -> Result<i64, TokenRefusal> {
        self.token_secret(caller, "")?;
        let policy = self.newest_policy().await?;
        let now_ms = self.node.env.clock.wall_ms();
        let has_secret = |token: &&Token| {
            self.guard.token_secret(&token.id).is_some_and(|it| it.matches(secret))
        };
        let token = policy.tokens().values().find(has_secret).ok_or(Invalid::NotFound)?;
        if !token.belongs_to(caller.principal()) {
            return Err(TokenRefusal::NotOwner);
        }
        if period_ms.is_some() && token.expires_ms <= now_ms {
            return Err(TokenRefusal::Expired);
        }

        let expires_ms = period_ms.map(|ms| now_ms.saturating_add(ms).min(token.expires_ms_max));
        let change = Change::SetTokenExpiry { id: token.id.clone(), expires_ms };
        self.change_policy(caller, vec![change]).await?.pop().transpose()?;
        Ok(expires_ms.unwrap_or(now_ms))
    }

    /// The valid tokens that a caller may see. The secret is empty unless the token belongs to the caller.
    pub fn tokens(&self, caller: &Caller) -> Result<Vec<(Token, Secret)>, TokenRefusal> {
        // Only a check: this fails if the caller may not use tokens, or tokens are off.
        self.token_secret(caller, "")?;
        let policy = self.guard.policy();
        let now_ms = self.node.env.clock.wall_ms();
        let may =
            |action, kind, name: &str| self.guard.permits(caller, action, Resource { kind, name });
        let valid = policy.tokens().values().filter(|it| now_ms < it.expires_ms);
        let shown = valid.filter_map(|token| {
            let is_own = token.belongs_to(caller.principal());
            let secret = if is_own { self.guard.token_secret(&token.id) } else { None };
            let is_visible = secret.is_some()
                || may(Action::Describe, ResourceKind::DelegationToken, &token.id)
                || may(Action::DescribeTokens, ResourceKind::User, &token.owner);
            is_visible.then(|| (token.clone(), secret.unwrap_or_default()))
        });
        Ok(shown.collect())
    }

    /// The secret for an id, if the caller may use tokens at all.
    fn token_secret(&self, caller: &Caller, id: &str) -> Result<Secret, TokenRefusal> {
        if !caller.may_manage_tokens() {
            return Err(TokenRefusal::NotAllowed);
        }
        self.guard.token_secret(id).ok_or(TokenRefusal::Disabled)
    }
}
