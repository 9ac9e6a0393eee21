//! The users, ACLs, quotas and delegation tokens of a cluster, and the changes to them.
//!
//! [`Policy::check`] decides whether a change may be made. [`Policy::apply`] never fails.

mod identity;
mod size;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

pub use self::size::PolicyLimit;
use crate::acl::{Acl, Acls};
use crate::admin_passwords::{AdminPassword, AdminPasswords};
use crate::limits::{IMPORTED_ITERATIONS, ITERATIONS, KEY_ID_DIGITS, NAME_BYTES_MAX, RENEWERS_MAX};
use crate::principal::DELETED_SUFFIX;
use crate::principal::principal_of;
use crate::quota::{QuotaEntity, QuotaKind, Rate};
use crate::regex::Regex;
use crate::resource::{Action, Resource, ResourceKind};
use crate::scram::{Credential, Credentials, ScramHash};
use crate::user_id::{Deletion, UserId};

/// Who may do what. Clones share the parts that do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    users: SharedMap<String, Credentials>,
    /// What `users` counts against [`PolicyLimit::Bytes`].
    user_bytes: usize,
    password_versions: SharedMap<String, PasswordVersion>,
    deletions: SharedMap<String, Deletion>,
    acls: Arc<Acls>,
    quotas: SharedMap<QuotaEntity, SharedMap<QuotaKind, Rate>>,
    tokens: SharedMap<String, DelegationToken>,
    revoked_keys: Arc<BTreeMap<String, String>>,
    node_keys: Arc<BTreeMap<i32, String>>,
    is_secured: bool,
    admin_passwords: Arc<AdminPasswords>,
}

/// The version of a user's stored password. It tells the current sessions from revoked ones. Both
/// numbers are 0 for a user of an earlier release. The user itself has a [`UserId`], which outlasts
/// its password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordVersion {
    /// A random number, chosen when a user without a password gets one.
    pub birth: u64,
    /// A random number, chosen anew whenever the user's logins are revoked.
    pub logins: u64,
}

/// A delegation token. Its secret is derived from its id, and is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationToken {
    /// Its id, from [`DelegationToken::new_id`].
    pub id: String,
    /// The principal that it logs in as.
    pub owner: String,
    /// The principal that asked for it.
    pub requester: String,
    /// Further principals that may renew it.
    pub renewers: Vec<String>,
    /// When it was created.
    pub issued_ms: i64,
    /// When it expires unless it is renewed.
    pub expires_ms: i64,
    /// When it expires in any case.
    pub expires_ms_max: i64,
}

impl DelegationToken {
    /// The id of a new token. If the requester has logged in with a certificate, `key_id` is its
    /// key, and `authorities` are the keys of the CAs that it relies on. They are part of the id,
    /// because the stored record has no field for them.
    #[must_use]
    pub fn new_id(random: &str, key_id: Option<&str>, authorities: &[String]) -> String {
        let Some(key_id) = key_id else {
            return random.to_owned();
        };
        let authorities = String::from_iter(authorities.iter().flat_map(|id| [".", id]));
        format!("{random}{authorities}-{key_id}")
    }

    /// The keys of the CAs that the token ends with.
    pub fn authorities(&self) -> impl Iterator<Item = &str> {
        self.id
            .split('-')
            .next()
            .unwrap_or_default()
            .split('.')
            .skip(1)
    }

    /// The key of the certificate that asked for the token. `None` after another kind of login, and
    /// for a token of an earlier release.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.id.rsplit_once('-').map(|(_, key_id)| key_id)
    }

    /// Whether a principal may renew the token or end it.
    #[must_use]
    pub fn belongs_to(&self, principal: &str) -> bool {
        self.principals().any(|member| member == principal)
    }

    /// The owner, the requester and the renewers.
    pub fn principals(&self) -> impl Iterator<Item = &String> {
        [&self.owner, &self.requester]
            .into_iter()
            .chain(&self.renewers)
    }
}

/// A change of the policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyChange {
    /// Adds an ACL.
    AddAcl(Acl),
    /// Removes an ACL.
    RemoveAcl(Acl),
    /// Sets or removes a credential. Removing a user's last credential also removes its tokens,
    /// but not its ACLs, as in Kafka. A SCRAM credential replaces an imported one.
    SetCredential {
        /// The user's name.
        user: String,
        /// The mechanism.
        hash: ScramHash,
        /// `None` removes it.
        credential: Option<Credential>,
    },
    /// Sets or removes a quota.
    SetQuota {
        /// Whom it limits.
        entity: QuotaEntity,
        /// What it limits.
        kind: QuotaKind,
        /// `None` removes it.
        rate: Option<Rate>,
    },
    /// Adds a delegation token.
    AddToken(DelegationToken),
    /// Moves the expiry of a delegation token.
    SetTokenExpiry {
        /// The token's id.
        id: String,
        /// `None` removes the token.
        expires_ms: Option<i64>,
    },
    /// Sets [`PasswordVersion::birth`]. The controller writes it before a user's first credential.
    SetBirth(String, u64),
    /// Sets [`PasswordVersion::logins`], and removes the user's delegation tokens.
    EndLogins(String, u64),
    /// Records that the cluster demands logins.
    MarkSecured,
    /// Records that the broker copies messages from one topic into another.
    AddCopy {
        /// The topic with the originals.
        source: String,
        /// The topic with the copies.
        target: String,
    },
    /// Refuses every certificate with a key, for good, and removes the delegation tokens that the
    /// key has asked for.
    RevokeKey {
        /// The key's id, in lower case.
        id: String,
        /// The subject of a certificate with that key, for people. It may be empty.
        subject: String,
    },
    /// Records a node's value of `admin.password`, or a former credential of its user.
    RecordAdminPassword(AdminPassword),
    /// Ends a user with all its logins, credentials, tokens, ACLs and quotas. The user needs no
    /// stored password.
    DeleteUser {
        /// The user's name.
        user: String,
        /// The current time.
        at_ms: i64,
        /// A random id for the next user with the name.
        successor: UserId,
    },
    /// Sets or forgets the latest deletion for a name. Only the controller writes it.
    SetDeletion(String, Option<Deletion>),
    /// Sets or forgets the id of the key that the cluster's CA has certified for a node.
    SetNodeKey(i32, Option<String>),
}

impl PolicyChange {
    /// The changes that give a user a password for both SCRAM mechanisms. `salt` has to be random.
    #[must_use]
    pub fn set_password(user: &str, password: &str, salt: impl AsRef<[u8]>) -> Vec<PolicyChange> {
        let change = |hash| PolicyChange::SetCredential {
            user: user.to_owned(),
            hash,
            credential: Some(Credential::from_password(
                hash,
                password.as_bytes(),
                salt.as_ref(),
            )),
        };
        ScramHash::ALL.map(change).into()
    }

    /// Returns the changes that record a value of the `admin.password` setting, and then make it
    /// the user's password.
    #[must_use]
    pub fn set_admin_password(admin_password: &AdminPassword) -> Vec<PolicyChange> {
        let credentials = admin_password.credentials.iter().map(|(hash, credential)| {
            PolicyChange::SetCredential {
                user: admin_password.user.clone(),
                hash: *hash,
                credential: Some(credential.clone()),
            }
        });
        [PolicyChange::RecordAdminPassword(admin_password.clone())]
            .into_iter()
            .chain(credentials)
            .collect()
    }

    /// Whether it revokes a certificate's key or removes a token.
    #[must_use]
    pub fn is_revocation(&self) -> bool {
        matches!(
            self,
            PolicyChange::RevokeKey { .. }
                | PolicyChange::SetTokenExpiry {
                    expires_ms: None,
                    ..
                }
        )
    }
}

impl fmt::Display for PolicyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicyChange::AddAcl(acl) => write!(f, "add the rule: {acl}"),
            PolicyChange::RemoveAcl(acl) => write!(f, "remove the rule: {acl}"),
            PolicyChange::SetCredential {
                user,
                hash,
                credential,
            } => {
                let verb = if credential.is_some() {
                    "set"
                } else {
                    "remove"
                };
                write!(f, "{verb} the {} credential of {user}", hash.mechanism())
            }
            PolicyChange::SetQuota {
                entity,
                kind,
                rate: Some(rate),
            } => {
                write!(f, "set {} of {entity} to {}", kind.name(), rate.get())
            }
            PolicyChange::SetQuota {
                entity,
                kind,
                rate: None,
            } => {
                write!(f, "remove {} of {entity}", kind.name())
            }
            PolicyChange::AddToken(token) => {
                write!(f, "add token {} for {}", token.id, token.owner)
            }
            PolicyChange::SetTokenExpiry {
                id,
                expires_ms: Some(expires_ms),
            } => {
                write!(f, "let token {id} expire at {expires_ms}")
            }
            PolicyChange::SetTokenExpiry {
                id,
                expires_ms: None,
            } => write!(f, "remove token {id}"),
            PolicyChange::MarkSecured => f.write_str("remember that the cluster demands logins"),
            PolicyChange::AddCopy { source, target } => {
                write!(f, "apply the read denials of {source} to {target}")
            }
            PolicyChange::RevokeKey { id, .. } => write!(f, "revoke the key {id}"),
            PolicyChange::RecordAdminPassword(admin_password) => match admin_password.node() {
                Some(node) => write!(f, "remember the admin.password of node {node}"),
                None => f.write_str("remember a former password"),
            },
            PolicyChange::DeleteUser { user, .. } => write!(f, "delete the user {user}"),
            PolicyChange::SetDeletion(user, _) => write!(f, "update the deletion of {user}"),
            PolicyChange::SetNodeKey(node, Some(id)) => {
                write!(f, "note the key {id} of node {node}")
            }
            PolicyChange::SetNodeKey(node, None) => write!(f, "forget the key of node {node}"),
            PolicyChange::SetBirth(user, _) => write!(f, "create the user {user}"),
            PolicyChange::EndLogins(user, _) => write!(f, "end the logins and tokens of {user}"),
        }
    }
}

/// Why a change is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PolicyError {
    /// A value is not allowed. The text states the requirement.
    #[error("{0}")]
    Value(String),
    /// The credential or token does not exist.
    #[error("It does not exist.")]
    NotFound,
    /// The policy has as many entries of this kind as it may have.
    #[error("The limit of {0} is reached; remove some first.")]
    Full(PolicyLimit),
}

impl Policy {
    /// The credentials of each user.
    #[must_use]
    pub fn users(&self) -> &SharedMap<String, Credentials> {
        &self.users
    }

    /// Whether the user has credentials, and all of them are those of `password`. This is slow.
    #[must_use]
    pub fn has_password(&self, user: &str, password: &[u8]) -> bool {
        self.users.get(user).is_some_and(|credentials| {
            credentials
                .iter()
                .all(|(hash, credential)| credential.verify_password(*hash, password))
        })
    }

    /// The current version of a user's stored password. `None` if the user has none.
    #[must_use]
    pub fn password_version(&self, user: &str) -> Option<PasswordVersion> {
        let stored = self.password_versions.get(user).copied();
        stored.or_else(|| self.users.contains_key(user).then(PasswordVersion::default))
    }

    /// The names whose credentials, password version or latest deletion differ in `earlier`. A name
    /// may repeat. The cost follows the changes, if this policy has grown out of that one.
    pub fn users_changed_since<'a>(&'a self, earlier: &'a Policy) -> impl Iterator<Item = &'a str> {
        let credentials = self.users.changed_keys(&earlier.users);
        let versions = self
            .password_versions
            .changed_keys(&earlier.password_versions);
        let deletions = self.deletions.changed_keys(&earlier.deletions);
        credentials
            .chain(versions)
            .chain(deletions)
            .map(String::as_str)
    }

    /// Whether open sessions have to be checked again after the policy has changed from `earlier`
    /// to this one. False means that all of them are still valid.
    ///
    /// True if a user's password version has changed, a delegation token was removed or shortened,
    /// or the deleted users or revoked certificate keys may have changed.
    #[must_use]
    pub fn may_end_sessions_of(&self, earlier: &Policy) -> bool {
        let has_other_version = |user: &str| {
            earlier.users.contains_key(user)
                && self.password_version(user) != earlier.password_version(user)
        };
        let is_shortened = |id: &String| {
            let expires_ms = |policy: &Policy| policy.tokens.get(id).map(|token| token.expires_ms);
            match (expires_ms(earlier), expires_ms(self)) {
                (Some(before_ms), Some(after_ms)) => after_ms < before_ms,
                (Some(_), None) => true,
                (None, _) => false,
            }
        };
        let revocations_unchanged = self.deletions == earlier.deletions
            && Arc::ptr_eq(&self.revoked_keys, &earlier.revoked_keys);
        let has_revocations = !self.deletions.is_empty() || !self.revoked_keys.is_empty();

        self.users_changed_since(earlier).any(has_other_version)
            || self.tokens.changed_keys(&earlier.tokens).any(is_shortened)
            || (has_revocations && !revocations_unchanged)
    }

    /// At most what the users and ACLs take in a snapshot or a backup of the metadata.
    #[must_use]
    pub fn users_and_acls_bytes(&self) -> usize {
        self.user_bytes + self.acls.bytes()
    }

    /// Whether a node of the cluster has ever demanded logins.
    #[must_use]
    pub fn is_secured(&self) -> bool {
        self.is_secured
    }

    /// The values of `admin.password` that nodes have started with, and the former passwords of
    /// their user.
    #[must_use]
    pub fn admin_passwords(&self) -> &AdminPasswords {
        &self.admin_passwords
    }

    /// Forgets which topics' messages were copied into a topic that is now deleted.
    pub fn remove_copy_sources(&mut self, topic: &str) {
        Arc::make_mut(&mut self.acls).copy_sources.remove(topic);
    }

    /// The ACLs.
    #[must_use]
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// The quotas of each entity.
    #[must_use]
    pub fn quotas(&self) -> &SharedMap<QuotaEntity, SharedMap<QuotaKind, Rate>> {
        &self.quotas
    }

    /// The delegation tokens by id. Some may have expired.
    #[must_use]
    pub fn tokens(&self) -> &SharedMap<String, DelegationToken> {
        &self.tokens
    }

    /// The ids of the revoked keys, each with the subject of its certificate.
    #[must_use]
    pub fn revoked_keys(&self) -> &Arc<BTreeMap<String, String>> {
        &self.revoked_keys
    }

    /// The id of each node's key, if the cluster's own CA has certified it.
    #[must_use]
    pub fn node_keys(&self) -> &BTreeMap<i32, String> {
        &self.node_keys
    }

    /// Finds the most specific quota of this kind for a client, in Kafka's order of precedence.
    /// `client` has the client's user, client id or address.
    ///
    /// Returns the entity under which its usage is counted, and the rate per second.
    #[must_use]
    pub fn find_quota(&self, client: &QuotaEntity, kind: QuotaKind) -> Option<(QuotaEntity, f64)> {
        client.candidates().find_map(|entity| {
            let rate = self.quotas.get(&entity)?.get(&kind)?.get();
            // Use the client's own names for the parts that the quota has. So under a default
            // quota, each user, client id or address gets the full rate for itself.
            let shared_by = QuotaEntity {
                user: entity.user.and(client.user.clone()),
                client: entity.client.and(client.client.clone()),
                ip: entity.ip.and(client.ip.clone()),
            };
            Some((shared_by, rate))
        })
    }

    /// Validates a change of users, ACLs, quotas or tokens against the current policy and its size
    /// limits.
    pub fn check(&self, change: &PolicyChange) -> Result<(), PolicyError> {
        let ensure_exists = |exists: bool| exists.then_some(()).ok_or(PolicyError::NotFound);
        match change {
            PolicyChange::AddAcl(acl) => {
                check_acl(acl)?;
                ensure_below(PolicyLimit::Acls, self.acls.count())?;
                ensure_below(PolicyLimit::Bytes, self.users_and_acls_bytes())
            }
            PolicyChange::RemoveAcl(_)
            | PolicyChange::MarkSecured
            | PolicyChange::AddCopy { .. }
            | PolicyChange::SetNodeKey(..)
            | PolicyChange::RecordAdminPassword(_) => Ok(()),
            PolicyChange::SetCredential {
                user,
                hash,
                credential: None,
            } => ensure_exists(
                self.users
                    .get(user)
                    .is_some_and(|credentials| credentials.contains_key(hash)),
            ),
            PolicyChange::SetCredential {
                user,
                hash,
                credential: Some(credential),
            } => {
                check_name("A user's name", user.as_bytes())?;
                ensure(
                    !user.ends_with(DELETED_SUFFIX),
                    "A user's name cannot end with ' (deleted)'.",
                )?;
                check_name("A salt", &credential.salt)?;
                let is_imported = *hash == ScramHash::Imported;
                let iterations = if is_imported {
                    IMPORTED_ITERATIONS
                } else {
                    ITERATIONS
                };
                ensure(
                    iterations.contains(&credential.iterations),
                    &format!(
                        "A credential needs {} to {} iterations.",
                        iterations.start(),
                        iterations.end()
                    ),
                )?;
                ensure(
                    !is_imported
                        || self
                            .users
                            .get(user)
                            .is_none_or(|credentials| credentials.contains_key(hash)),
                    "An imported hash cannot replace a password that was set here.",
                )?;
                // An entry that is only updated does not count against the limit.
                let bytes = self.users_and_acls_bytes();
                match self.users.get(user) {
                    Some(credentials) if credentials.contains_key(hash) => Ok(()),
                    Some(_) => ensure_below(
                        PolicyLimit::Bytes,
                        bytes.saturating_sub(size::SECOND_HASH_SLACK_BYTES),
                    ),
                    None => {
                        ensure_below(PolicyLimit::Users, self.users.len())?;
                        ensure_below(PolicyLimit::Bytes, bytes)
                    }
                }
            }
            PolicyChange::SetQuota { entity, kind, rate } => {
                check_quota(entity, *kind, *rate)?;
                let other_entities =
                    self.quotas.len() - usize::from(self.quotas.contains_key(entity));
                ensure_below(PolicyLimit::QuotaEntities, other_entities)
            }
            PolicyChange::AddToken(token) => {
                ensure(
                    token
                        .key_id()
                        .is_none_or(|key_id| !self.revoked_keys.contains_key(key_id)),
                    "The key of the requester's certificate is revoked.",
                )?;
                let owner = token.owner.strip_prefix("User:").unwrap_or_default();
                ensure(
                    self.user_id(owner).is_some(),
                    "The token's owner is deleted.",
                )?;
                ensure(
                    token.renewers.len() <= RENEWERS_MAX,
                    &format!("A token has at most {RENEWERS_MAX} renewers."),
                )?;
                let mut principals = token.renewers.iter().chain([&token.owner]);
                principals
                    .try_for_each(|principal| check_name("A principal", principal.as_bytes()))?;
                let requester_tokens = self
                    .tokens
                    .values()
                    .filter(|other| other.requester == token.requester);
                ensure_below(PolicyLimit::TokensPerRequester, requester_tokens.count())?;
                ensure_below(PolicyLimit::Tokens, self.tokens.len())
            }
            PolicyChange::SetTokenExpiry { id, .. } => ensure_exists(self.tokens.contains_key(id)),
            PolicyChange::RevokeKey { id, subject } => {
                check_revocation(id, subject)?;
                let other_keys =
                    self.revoked_keys.len() - usize::from(self.revoked_keys.contains_key(id));
                ensure_below(PolicyLimit::RevokedKeys, other_keys)
            }
            PolicyChange::SetBirth(..) | PolicyChange::SetDeletion(..) => Err(PolicyError::Value(
                "Only the controller creates a user.".to_owned(),
            )),
            PolicyChange::DeleteUser { user, .. } => self.check_deletion(user),
            PolicyChange::EndLogins(user, _) => ensure_exists(self.users.contains_key(user)),
        }
    }

    /// Applies a committed change of users, ACLs, quotas or tokens. It never fails, because `check`
    /// has validated the change.
    pub fn apply(&mut self, change: &PolicyChange) {
        match change {
            PolicyChange::AddAcl(acl) => Arc::make_mut(&mut self.acls).insert(acl.clone()),
            PolicyChange::RemoveAcl(acl) => Arc::make_mut(&mut self.acls).remove(acl),
            PolicyChange::SetCredential {
                user,
                hash,
                credential,
            } => self.set_credential(user, *hash, credential.as_ref()),
            PolicyChange::RecordAdminPassword(admin_password) => {
                Arc::make_mut(&mut self.admin_passwords).record(admin_password.clone());
            }
            PolicyChange::DeleteUser {
                user,
                at_ms,
                successor,
            } => {
                self.delete_user(user, *at_ms, *successor);
            }
            PolicyChange::SetDeletion(user, deletion) => self.set_deletion(user, *deletion),
            PolicyChange::SetNodeKey(node, key_id) => {
                let keys = Arc::make_mut(&mut self.node_keys);
                keys.remove(node);
                keys.extend(key_id.clone().map(|key_id| (*node, key_id)));
            }
            PolicyChange::MarkSecured => self.is_secured = true,
            PolicyChange::RevokeKey { id, subject } => {
                let keys = Arc::make_mut(&mut self.revoked_keys);
                keys.entry(id.clone()).or_insert_with(|| subject.clone());
                self.tokens
                    .retain(|_, token| token.key_id() != Some(id.as_str()));
            }
            PolicyChange::AddCopy { source, target } => {
                Arc::make_mut(&mut self.acls).add_copy(source, target);
            }
            PolicyChange::SetBirth(user, birth) => {
                self.password_versions.get_or_insert_default(user).birth = *birth;
            }
            PolicyChange::EndLogins(user, logins) => {
                self.password_versions.get_or_insert_default(user).logins = *logins;
                self.remove_tokens_of(user);
            }
            PolicyChange::SetQuota { entity, kind, rate } => {
                match rate {
                    Some(rate) => self.quotas.insert_nested(entity, *kind, *rate),
                    None => self.quotas.remove_nested(entity, kind),
                };
            }
            PolicyChange::AddToken(token) => {
                self.tokens.insert(token.id.clone(), token.clone());
            }
            PolicyChange::SetTokenExpiry { id, expires_ms } => {
                let tokens = &mut self.tokens;
                if let (Some(token), Some(expires_ms)) = (tokens.remove(id), *expires_ms) {
                    tokens.insert(
                        id.clone(),
                        DelegationToken {
                            expires_ms,
                            ..token
                        },
                    );
                }
            }
        }
    }

    /// Sets or removes one credential of a user.
    fn set_credential(&mut self, user: &str, hash: ScramHash, credential: Option<&Credential>) {
        let previous = self.users.get(user).cloned().unwrap_or_default();
        let mut current = previous.clone();
        if let Some(credential) = credential {
            // A SCRAM credential replaces a hash imported from another broker.
            current.remove(&ScramHash::Imported);
            current.insert(hash, credential.clone());
        } else {
            current.remove(&hash);
        }

        self.user_bytes += size::user_bytes(user, &current);
        self.user_bytes -= size::user_bytes(user, &previous);

        let mut replaced = previous;
        replaced.retain(|hash, old_credential| current.get(hash) != Some(old_credential));
        Arc::make_mut(&mut self.admin_passwords)
            .record_credential_change(user, hash, credential, &replaced);

        if current.is_empty() {
            // The user's last credential is gone, so its sessions and tokens end too.
            self.users.remove(user);
            self.password_versions.remove(user);
            self.remove_tokens_of(user);
        } else {
            self.users.insert(user.to_owned(), current);
        }
    }

    fn remove_tokens_of(&mut self, user: &str) {
        let principal = principal_of(user);
        self.tokens
            .retain(|_, token| token.owner != principal && token.requester != principal);
    }

    /// Returns the changes that rebuild this policy from an empty one, for a metadata snapshot.
    pub fn to_changes(&self) -> impl Iterator<Item = PolicyChange> {
        let users = self.users.iter().flat_map(|(user, entries)| {
            entries
                .iter()
                .map(|(hash, credential)| PolicyChange::SetCredential {
                    user: user.clone(),
                    hash: *hash,
                    credential: Some(credential.clone()),
                })
        });
        let quotas = self.quotas.iter().flat_map(|(entity, entries)| {
            entries.iter().map(|(kind, rate)| PolicyChange::SetQuota {
                entity: entity.clone(),
                kind: *kind,
                rate: Some(*rate),
            })
        });
        let acls = self.acls.iter().cloned().map(PolicyChange::AddAcl);
        let password_versions = self.password_versions.iter().flat_map(|(user, version)| {
            [
                PolicyChange::SetBirth(user.clone(), version.birth),
                PolicyChange::EndLogins(user.clone(), version.logins),
            ]
        });
        let tokens = self.tokens.values().cloned().map(PolicyChange::AddToken);
        let copy_sources = self.acls.copy_sources.iter().flat_map(|(target, sources)| {
            sources.iter().map(|source| PolicyChange::AddCopy {
                source: source.clone(),
                target: target.clone(),
            })
        });
        let revocations = self
            .revoked_keys
            .iter()
            .map(|(id, subject)| PolicyChange::RevokeKey {
                id: id.clone(),
                subject: subject.clone(),
            });
        let deletions = (self.deletions.iter())
            .map(|(user, deletion)| PolicyChange::SetDeletion(user.clone(), Some(*deletion)));
        let node_keys = self
            .node_keys
            .iter()
            .map(|(node, id)| PolicyChange::SetNodeKey(*node, Some(id.clone())));
        let secured = self.is_secured.then_some(PolicyChange::MarkSecured);
        // The recorded values of `admin.password` have to follow the users, because setting a
        // credential marks them as withdrawn.
        let admin_passwords = self
            .admin_passwords
            .iter()
            .cloned()
            .map(PolicyChange::RecordAdminPassword);

        // Password versions and revocations come before the tokens, because applying one searches
        // all tokens.
        password_versions
            .chain(revocations)
            .chain(deletions)
            .chain(node_keys)
            .chain(users)
            .chain(quotas)
            .chain(acls)
            .chain(tokens)
            .chain(copy_sources)
            .chain(secured)
            .chain(admin_passwords)
    }
}

fn ensure(condition: bool, message: &str) -> Result<(), PolicyError> {
    if condition {
        Ok(())
    } else {
        Err(PolicyError::Value(message.to_owned()))
    }
}

fn ensure_below(limit: PolicyLimit, usage: usize) -> Result<(), PolicyError> {
    if limit.is_reached_by(usage) {
        Err(PolicyError::Full(limit))
    } else {
        Ok(())
    }
}

fn check_name(label: &str, name: &[u8]) -> Result<(), PolicyError> {
    ensure(
        (1..=NAME_BYTES_MAX).contains(&name.len()),
        &format!("{label} needs 1 to {NAME_BYTES_MAX} bytes."),
    )
}

/// Validates the key id and the subject of a certificate that is to be revoked.
fn check_revocation(key_id: &str, subject: &str) -> Result<(), PolicyError> {
    let is_hexadecimal = key_id
        .bytes()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    ensure(
        key_id.len() == KEY_ID_DIGITS && is_hexadecimal,
        &format!("The id of a key has {KEY_ID_DIGITS} hexadecimal digits."),
    )?;
    ensure(
        subject.len() <= NAME_BYTES_MAX,
        &format!("A subject has at most {NAME_BYTES_MAX} bytes. Revoke the key by its id."),
    )
}

/// Checks the fields of a new ACL, including the syntax of its MQTT, NATS or AMQP pattern.
fn check_acl(acl: &Acl) -> Result<(), PolicyError> {
    check_name("The name of a resource", acl.name.as_bytes())?;
    check_name("A principal", acl.principal.as_bytes())?;
    check_name("A host", acl.host.as_bytes())?;
    ensure(
        acl.principal.contains(':'),
        "A principal has the form User:NAME.",
    )?;

    // Any address will do: the result is `None` only if the host does not parse.
    let is_valid_host = acl.matches_host(Ipv4Addr::LOCALHOST.into()).is_some();
    ensure(
        is_valid_host,
        "A host is an IP address, a network such as 10.0.0.0/8, or *.",
    )?;
    ensure(
        acl.mqtt_filter()
            .is_none_or(|filter| !acl.is_prefix && names::AclPattern::is_valid(filter)),
        "An ACL for MQTT topics is literal, and has a filter such as plant/%c/#. Each of +, #, %u and %c is a whole level.",
    )?;

    let is_valid_token = |token: &str| {
        matches!(token, "%u" | "*" | ">")
            || !["%u", "%c", "*", ">"]
                .iter()
                .any(|wildcard| token.contains(wildcard))
    };
    ensure(
        acl.nats_filter().is_none_or(|filter| {
            !acl.is_prefix
                && subjects::is_valid_filter(filter)
                && filter.split('.').all(is_valid_token)
        }),
        "An ACL for subjects is literal, and has a filter such as news.%u.>. Each of *, > and %u is a whole token.",
    )?;

    if let Some((_, regex)) = acl.amqp_pattern() {
        ensure(
            acl.allows
                && !acl.is_prefix
                && matches!(acl.action, Action::Create | Action::Write | Action::Read),
            "An ACL with an AMQP pattern is literal, and allows create, write or read.",
        )?;
        Regex::from(regex.to_owned())
            .check()
            .map_err(PolicyError::Value)?;
    }

    let has_valid_name = acl.kind != ResourceKind::Cluster || acl.name == Resource::CLUSTER.name;
    ensure(
        has_valid_name,
        "The name of the cluster resource is kafka-cluster.",
    )
}

/// Checks that the entity is valid and fits the kind of quota, and that the rate is a positive
/// number.
fn check_quota(
    entity: &QuotaEntity,
    kind: QuotaKind,
    rate: Option<Rate>,
) -> Result<(), PolicyError> {
    let is_address = entity.ip.is_some();
    let is_client = entity.user.is_some() || entity.client.is_some();
    ensure(
        is_address != is_client,
        "A quota is for a user, a client id, both, or an address.",
    )?;
    ensure(
        is_address == (kind == QuotaKind::Connections),
        "connection_creation_rate is for addresses, and is their only quota.",
    )?;
    for name in entity.parts().filter_map(|(_, name)| name) {
        check_name("A name", name.as_bytes())?;
        ensure(
            !is_address || name.parse::<IpAddr>().is_ok(),
            "The name is not an IP address.",
        )?;
    }

    ensure(
        rate.is_none_or(|rate| rate.get().is_finite() && rate.get() > 0.0),
        "A quota is a number above 0.",
    )
}

#[cfg(test)]
mod identity_tests;
#[cfg(test)]
mod tests;
