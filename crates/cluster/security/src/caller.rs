//! The identity of a client or node that sends requests.

use std::net::IpAddr;
use std::sync::Arc;

use access::{Hash, Incarnation, Login, principal_of};

/// A client or another node, as far as it has proved who it is. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(crate) principal: Arc<str>,
    pub(crate) address: IpAddr,
    pub(crate) proof: Proof,
    pub(crate) expires_ms: Option<i64>,
}

/// How a caller proved who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    None,
    /// It is a node of this cluster.
    Node,
    /// With a password in the settings, which the cluster does not store.
    External,
    /// With a certificate whose key has this id.
    Certificate(Arc<str>),
    /// With a bearer token that expires at this time.
    Bearer(i64),
    /// With a password that the cluster stores.
    Password(Arc<Password>),
    /// With the delegation token that has this id.
    Token(Arc<str>),
}

/// Identifies the stored password that a user has logged in with, so that a later change or deletion can be detected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Password {
    pub hash: Hash,
    pub salt: Vec<u8>,
    pub incarnation: Incarnation,
}

impl Caller {
    pub(crate) fn new(user: &str, address: IpAddr, proof: Proof) -> Caller {
        Caller {
            principal: principal_of(user).into(),
            address: address.to_canonical(),
            proof,
            expires_ms: None,
        }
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
    pub fn who(&self) -> (&str, IpAddr) {
        (self.principal(), self.address)
    }

    /// Whether it is a node of this cluster.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.proof == Proof::Node
    }

    /// Whether it may use the requests for delegation tokens. A token must not prolong itself.
    #[must_use]
    pub fn may_manage_tokens(&self) -> bool {
        matches!(
            self.proof,
            Proof::External | Proof::Certificate(_) | Proof::Bearer(_) | Proof::Password(..)
        )
    }

    /// The id of its certificate's key, if it is a client that has logged in with a certificate.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        let Proof::Certificate(key_id) = &self.proof else { return None };
        Some(&**key_id)
    }

    /// Its login, if a change of the policy can end it.
    #[must_use]
    pub fn login(&self) -> Option<Login> {
        match &self.proof {
            Proof::None | Proof::Node | Proof::External | Proof::Bearer(_) => None,
            Proof::Certificate(key_id) => Some(Login::Certificate(key_id.to_string())),
            Proof::Token(id) => Some(Login::Token(id.to_string())),
            Proof::Password(password) => Some(Login::Password {
                user: self.name().to_owned(),
                incarnation: password.incarnation,
            }),
        }
    }

    /// Whether it has logged in as a user.
    #[must_use]
    pub fn is_user(&self) -> bool {
        !matches!(self.proof, Proof::None | Proof::Node)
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
