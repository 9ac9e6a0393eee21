//! Users, ACLs and quotas. All requests go to the controller, so that a listing reflects the changes made before it.

use std::collections::BTreeMap;

use access::limits::ITERATIONS;
use access::{Acl, Action, Entity, Hash, NameFilter, QuotaKind, ResourceKind, Secret};
use wire::Str;
use wire::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use wire::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use wire::messages::create_acls::AclCreation;
use wire::messages::delete_acls::DeleteAclsFilter;
use wire::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreateAclsRequest,
    DeleteAclsRequest, DescribeAclsRequest, DescribeClientQuotasRequest,
    DescribeUserScramCredentialsRequest,
};
use wire::{Request, Value};

use super::{Admin, TargetNode, check};
use crate::error::ClientError;

/// Kafka's numbers for "any", and for the types of permissions.
const ANY: i8 = 1;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

impl Admin {
    /// All users with their mechanisms.
    pub async fn users(&self) -> Result<BTreeMap<String, Vec<Hash>>, ClientError> {
        let response = self
            .control(DescribeUserScramCredentialsRequest::default(), "the users", |it| {
                it.error_message.clone()
            })
            .await?;
        let users = response.results.iter().map(|it| {
            (
                it.user.to_string(),
                it.credential_infos
                    .iter()
                    .map(|info| Hash::numbered(info.mechanism).unwrap_or(Hash::Imported))
                    .collect(),
            )
        });
        Ok(users.collect())
    }

    /// Sets or removes a user's password for one mechanism. The password itself is not sent.
    pub async fn set_password(
        &self,
        user: &str,
        hash: Hash,
        password: Option<&Secret>,
    ) -> Result<(), ClientError> {
        let mut request = AlterUserScramCredentialsRequest::default();
        match password {
            None => request
                .deletions
                .push(ScramCredentialDeletion { name: user.into(), mechanism: hash as i8 }),
            Some(password) => request.upsertions.push(self.upsertion(user, hash, password)),
        }
        self.alter_user(user, request).await.map(drop)
    }

    /// Sets a user's password for all mechanisms, and ends the user's current logins. Returns false if the broker has only set
    /// the password.
    pub async fn replace_logins(&self, user: &str, password: &Secret) -> Result<bool, ClientError> {
        let upsertions = Hash::ALL.map(|hash| self.upsertion(user, hash, password)).into();
        self.alter_user(
            user,
            AlterUserScramCredentialsRequest {
                deletions: Vec::new(),
                upsertions,
                ends_logins: true,
            },
        )
        .await
    }

    /// Salts and hashes a password into a SCRAM credential for the request.
    fn upsertion(&self, user: &str, hash: Hash, password: &Secret) -> ScramCredentialUpsertion {
        let salt = self.cluster.env().random.id().to_vec();
        let iterations = *ITERATIONS.start();
        ScramCredentialUpsertion {
            name: user.into(),
            mechanism: hash as i8,
            iterations: iterations.cast_signed(),
            salted_password: hash
                .salted(password.expose(), &salt, iterations)
                .expose()
                .to_vec()
                .into(),
            salt: salt.into(),
        }
    }

    /// Sends a change of one user's credentials. Returns whether the broker has also ended the user's logins.
    async fn alter_user(
        &self,
        user: &str,
        request: AlterUserScramCredentialsRequest,
    ) -> Result<bool, ClientError> {
        let subject = format!("user '{user}'");
        Ok(self
            .control(request, &subject, |it| it.results.first()?.error_message.clone())
            .await?
            .ends_logins)
    }

    /// All ACLs.
    pub async fn acls(&self) -> Result<Vec<Acl>, ClientError> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            pattern_type_filter: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };

        let response = self.control(request, "the ACLs", |it| it.error_message.clone()).await?;
        let pairs = response
            .resources
            .iter()
            .flat_map(|resource| resource.acls.iter().map(move |entry| (resource, entry)));
        let acls = pairs.filter_map(|(resource, entry)| {
            Some(Acl {
                kind: ResourceKind::numbered(resource.resource_type)?,
                name: resource.resource_name.to_string(),
                is_prefix: resource.pattern_type == NameFilter::Prefixed as i8,
                principal: entry.principal.to_string(),
                host: entry.host.to_string(),
                action: Action::numbered(entry.operation)?,
                allows: entry.permission_type == ALLOW,
            })
        });
        Ok(acls.collect())
    }

    /// Adds ACLs.
    pub async fn add_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let request = CreateAclsRequest { creations: acls.iter().map(fields).collect() };
        self.control(request, "the ACLs", |it| {
            it.results.iter().find_map(|result| result.error_message.clone())
        })
        .await
        .map(drop)
    }

    /// Removes exactly these ACLs.
    pub async fn remove_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let filters = acls.iter().map(fields).map(|it| DeleteAclsFilter {
            resource_type_filter: it.resource_type,
            resource_name_filter: Some(it.resource_name),
            pattern_type_filter: it.resource_pattern_type,
            principal_filter: Some(it.principal),
            host_filter: Some(it.host),
            operation: it.operation,
            permission_type: it.permission_type,
        });
        let request = DeleteAclsRequest { filters: filters.collect() };
        self.control(request, "the ACLs", |it| it.filter_results.first()?.error_message.clone())
            .await
            .map(drop)
    }

    /// All quotas.
    pub async fn quotas(&self) -> Result<BTreeMap<Entity, BTreeMap<QuotaKind, f64>>, ClientError> {
        let response = self
            .control(DescribeClientQuotasRequest::default(), "the quotas", |it| {
                it.error_message.clone()
            })
            .await?;
        let entries = response.entries.iter().flatten().filter_map(|entry| {
            let parts =
                entry.entity.iter().map(|it| (it.entity_type.as_str(), it.entity_name.as_deref()));
            let rates =
                entry.values.iter().filter_map(|it| Some((QuotaKind::named(&it.key)?, it.value)));
            Some((Entity::from_parts(parts)?, rates.collect()))
        });
        Ok(entries.collect())
    }

    /// Sets quotas of an entity. `None` removes one.
    pub async fn set_quotas(
        &self,
        entity: &Entity,
        rates: &[(QuotaKind, Option<f64>)],
    ) -> Result<(), ClientError> {
        let parts = entity.parts().map(|(kind, name)| EntityData {
            entity_type: kind.into(),
            entity_name: name.map(Into::into),
        });
        let ops = rates.iter().map(|(kind, rate)| OpData {
            key: kind.name().into(),
            value: rate.unwrap_or_default(),
            remove: rate.is_none(),
        });
        let entries = vec![RequestEntryData { entity: parts.collect(), ops: ops.collect() }];
        let request = AlterClientQuotasRequest { entries, validate_only: false };
        self.control(request, &entity.to_string(), |it| it.entries.first()?.error_message.clone())
            .await
            .map(drop)
    }

    /// Sends a request to the controller, and fails if any part of the response has an error. `message` finds the broker's text
    /// for that error.
    async fn control<R: Request + Send + Sync>(
        &self,
        request: R,
        subject: &str,
        message: fn(&R::Response) -> Option<Str>,
    ) -> Result<R::Response, ClientError> {
        let read = |response: R::Response| {
            check::<R>(response.first_error().unwrap_or(0), message(&response).as_deref(), || {
                subject.to_owned()
            })?;
            Ok(response)
        };
        self.ask(TargetNode::Controller, |_| request.clone(), read).await
    }
}

/// Converts an ACL to its fields on the wire.
fn fields(acl: &Acl) -> AclCreation {
    AclCreation {
        resource_type: acl.kind.number(),
        resource_name: acl.name.as_str().into(),
        resource_pattern_type: if acl.is_prefix {
            NameFilter::Prefixed
        } else {
            NameFilter::Literal
        } as i8,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.action.number(),
        permission_type: if acl.allows { ALLOW } else { DENY },
    }
}
