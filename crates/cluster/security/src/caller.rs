//! The identity of a client or node that sends requests.

use std::net::IpAddr;
use std::sync::Arc;

use access::{AuthMethod, Login, LoginEnded, Policy, ScramHash, UserId, principal_of};

/// A client or another node, as far as it has proved who it is. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(crate) principal: Arc<str>,
    pub(crate) address: IpAddr,
    pub(crate) authentication: Authentication,
    pub(crate) expires_ms: Option<i64>,
}

/// How a caller proved who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Authentication {
    None,
    /// It is a node of this cluster.
    Node,
    /// It has logged in as a user. Only [`Caller::authenticated`] makes this.
    User(Arc<(Login, CredentialDetail)>),
}

/// What only the node of a login needs to know about its credential.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CredentialDetail {
    None,
    /// The stored password, so that a later change can be detected.
    Password {
        hash: ScramHash,
        salt: Vec<u8>,
    },
    /// The time at which the bearer token expires.
    Bearer {
        expires_ms: i64,
    },
    /// The issuer of each certificate in the client's chain.
    Certificate {
        issuers: Vec<String>,
    },
}

impl Caller {
    /// A caller with the principal `User:<user>`, whose session does not expire.
    pub(crate) fn new(user: &str, address: IpAddr, authentication: Authentication) -> Caller {
        Caller {
            principal: principal_of(user).into(),
            address: address.to_canonical(),
            authentication,
            expires_ms: None,
        }
    }

    /// Creates the caller for `user` after its credential has been verified. Every authentication
    /// ends here. Fails if the policy has revoked such a login, for example because the user was
    /// deleted.
    pub(crate) fn authenticated(
        policy: &Policy,
        user: &str,
        address: IpAddr,
        method: AuthMethod,
        detail: CredentialDetail,
    ) -> Result<Caller, LoginEnded> {
        let login = Login::new(policy, user, method)?;
        Ok(Caller::new(
            user,
            address,
            Authentication::User(Arc::new((login, detail))),
        ))
    }

    /// `User:NAME`.
    #[must_use]
    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// The user name, without `User:`.
    #[must_use]
    pub fn name(&self) -> &str {
        self.principal.strip_prefix("User:").unwrap_or_default()
    }

    /// The address that it connects from.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Its principal and its address, which ACLs are matched against.
    #[must_use]
    pub fn principal_and_address(&self) -> (&str, IpAddr) {
        (self.principal(), self.address)
    }

    /// Whether it is a node of this cluster.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.authentication == Authentication::Node
    }

    /// Whether it may use the requests for delegation tokens. A token must not prolong itself.
    #[must_use]
    pub fn may_manage_tokens(&self) -> bool {
        self.login()
            .is_some_and(|login| !matches!(login.method(), AuthMethod::Token(_)))
    }

    /// The id of its certificate's key, if it is a client that has logged in with a certificate.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        let AuthMethod::Certificate { key_id, .. } = self.login()?.method() else {
            return None;
        };
        Some(key_id)
    }

    /// Its login, if it has logged in as a user.
    #[must_use]
    pub fn login(&self) -> Option<&Login> {
        let Authentication::User(proof) = &self.authentication else {
            return None;
        };
        Some(&proof.0)
    }

    /// Tells its user from other users with the same name, if it has logged in as a user.
    #[must_use]
    pub fn user_id(&self) -> Option<UserId> {
        self.login().map(Login::id)
    }

    pub(crate) fn credential_detail(&self) -> &CredentialDetail {
        let Authentication::User(proof) = &self.authentication else {
            return &CredentialDetail::None;
        };
        &proof.1
    }

    /// Whether it has logged in as a user.
    #[must_use]
    pub fn is_user(&self) -> bool {
        !matches!(
            self.authentication,
            Authentication::None | Authentication::Node
        )
    }

    /// Its principal, if it has logged in as a user. Per-user limits apply only to such a caller.
    #[must_use]
    pub fn user(&self) -> Option<&Arc<str>> {
        self.is_user().then_some(&self.principal)
    }

    /// When it has to log in again.
    #[must_use]
    pub fn expires_ms(&self) -> Option<i64> {
        self.expires_ms
    }
}
