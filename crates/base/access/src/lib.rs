//! Who may do what: users, ACLs, quotas and delegation tokens, and the SCRAM exchange.
//!
//! A [`Policy`] is the part of the cluster metadata that holds all four. A [`Change`] is the only way to
//! another one. The order of fields and variants in these types is part of the metadata format.
//!
//! Deliberately absent: I/O, clocks and randomness. Callers pass in the time, salts and nonces.

mod acl;
mod admin_passwords;
mod administrators;
mod copies;
mod defect;
mod imported;
pub mod limits;
mod login;
mod policy;
mod principal;
mod quota;
mod regex;
mod resource;
pub mod scram;
mod sealing;
mod secret;
mod user_id;

pub use share;

pub use acl::{Acl, AclFilter, Acls, NameFilter, WILDCARD, is_in_network};
pub use admin_passwords::{AdminPassword, AdminPasswords};
pub use administrators::Administrators;
pub use copies::Copies;
pub use defect::{DEFAULT_ENTITY, Defect, typed_principal};
pub use login::{Login, LoginEnded, Method};
pub use policy::{Change, Incarnation, Invalid, Policy, Token};
pub use principal::{ANONYMOUS, deleted_principal, principal_of};
pub use quota::{Entity, Name, QuotaKind, Rate};
pub use regex::Regex;
pub use resource::{
    AMQP, APPS, Action, COPIES, MANAGEMENT, NAMES, PURGES, RETRY_PREFIX, Resource, ResourceKind,
    SCHEMAS, SUBJECTS, TRACE_TOPIC,
};
pub use scram::{Credential, Hash};
pub use secret::Secret;
pub use user_id::{Deletion, UserId};
