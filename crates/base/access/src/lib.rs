//! Who may do what: users, ACLs, quotas and delegation tokens, and the SCRAM exchange.
//!
//! A [`Policy`] is the part of the cluster metadata that holds all four. A [`PolicyChange`] is the
//! only way to another one. The order of fields and variants in these types is part of the metadata
//! format.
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

pub use acl::{Acl, AclFilter, Acls, PatternTypeFilter, WILDCARD, is_in_network};
pub use admin_passwords::{AdminPassword, AdminPasswords};
pub use administrators::AdministratorSettings;
pub use copies::CopySources;
pub use defect::{DEFAULT_ENTITY, PolicyMistake, principal_from_input};
pub use login::{AuthMethod, Login, LoginEnded};
pub use policy::{
    DelegationToken, PasswordVersion, Policy, PolicyChange, PolicyError, PolicyLimit,
};
pub use principal::{ANONYMOUS, deleted_principal, principal_of};
pub use quota::{EntityName, QuotaEntity, QuotaKind, Rate};
pub use regex::Regex;
pub use resource::{
    AMQP_ACL_PREFIX, Action, COPIES_ACL_PREFIX, MANAGEMENT_ACL_TOPIC, MQTT_ACL_PREFIX,
    NATS_ACL_PREFIX, NOTIFY_APP_ACL_PREFIX, PURGE_ACL_PREFIX, RETRY_PREFIX, Resource, ResourceKind,
    SCHEMA_ACL_PREFIX, TRACE_TOPIC,
};
pub use scram::{Credential, Credentials, ScramHash};
pub use secret::Secret;
pub use user_id::{Deletion, UserId};
