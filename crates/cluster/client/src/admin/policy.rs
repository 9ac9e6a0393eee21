//! Users, ACLs and quotas. All requests go to the controller, so that a listing reflects the
//! changes made before it.

use std::collections::BTreeMap;

use access::limits::ITERATIONS;
use access::{
    Acl, Action, PatternTypeFilter, QuotaEntity, QuotaKind, ResourceKind, ScramHash, Secret,
};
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

use super::{Admin, TargetNode, check_error_code};
use crate::error::ClientError;

/// Kafka's numbers for "any", and for the types of permissions.
const FILTER_ANY: i8 = 1;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

impl Admin {
    /// Lists all users, each with the hash functions of its SCRAM credentials. Walser also stores
    /// password hashes that were imported from other systems. They have a mechanism number that
    /// Kafka does not define, and appear as `Imported`.
    pub async fn list_users(&self) -> Result<BTreeMap<String, Vec<ScramHash>>, ClientError> {
        let response = self
            .send_to_controller(
                DescribeUserScramCredentialsRequest::default(),
                "the users",
                |response| response.error_message.clone(),
            )
            .await?;
        let users = response.results.iter().map(|result| {
            (
                result.user.to_string(),
                result
                    .credential_infos
                    .iter()
                    .map(|info| {
                        ScramHash::from_number(info.mechanism).unwrap_or(ScramHash::Imported)
                    })
                    .collect(),
            )
        });
        Ok(users.collect())
    }

    /// Sets a user's SCRAM credential for the mechanism `hash`, or deletes it if `password` is
    /// `None`. The password itself is not sent.
    pub async fn set_password(
        &self,
        user: &str,
        hash: ScramHash,
        password: Option<&Secret>,
    ) -> Result<(), ClientError> {
        let mut request = AlterUserScramCredentialsRequest::default();
        match password {
            None => request.deletions.push(ScramCredentialDeletion {
                name: user.into(),
                mechanism: hash as i8,
            }),
            Some(password) => request
                .upsertions
                .push(self.scram_upsertion(user, hash, password)),
        }
        self.alter_user(user, request).await.map(drop)
    }

    /// Sets a user's password for all SCRAM mechanisms, and asks the broker to end the user's
    /// authenticated sessions, which is Walser's extension. Returns false if the broker has only
    /// set the password.
    pub async fn reset_password_and_log_out(
        &self,
        user: &str,
        password: &Secret,
    ) -> Result<bool, ClientError> {
        let upsertions = ScramHash::ALL
            .map(|hash| self.scram_upsertion(user, hash, password))
            .into();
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

    /// Salts and hashes a password into a SCRAM credential for AlterUserScramCredentials. Uses a
    /// random salt and the lowest permitted iteration count.
    fn scram_upsertion(
        &self,
        user: &str,
        hash: ScramHash,
        password: &Secret,
    ) -> ScramCredentialUpsertion {
        let salt = self.cluster.env().random.id().to_vec();
        let iterations = *ITERATIONS.start();
        ScramCredentialUpsertion {
            name: user.into(),
            mechanism: hash as i8,
            iterations: iterations.cast_signed(),
            salted_password: hash
                .salted_password(password.expose(), &salt, iterations)
                .expose()
                .to_vec()
                .into(),
            salt: salt.into(),
        }
    }

    /// Sends a change of one user's SCRAM credentials. Returns whether the broker has also ended
    /// the user's authenticated sessions, which is Walser's extension.
    async fn alter_user(
        &self,
        user: &str,
        request: AlterUserScramCredentialsRequest,
    ) -> Result<bool, ClientError> {
        let subject = format!("user '{user}'");
        Ok(self
            .send_to_controller(request, &subject, |response| {
                response.results.first()?.error_message.clone()
            })
            .await?
            .ends_logins)
    }

    /// Lists all ACLs with DescribeAcls. Skips those whose resource type or operation this client
    /// does not know.
    pub async fn list_acls(&self) -> Result<Vec<Acl>, ClientError> {
        let request = DescribeAclsRequest {
            resource_type_filter: FILTER_ANY,
            pattern_type_filter: FILTER_ANY,
            operation: FILTER_ANY,
            permission_type: FILTER_ANY,
            ..Default::default()
        };

        let response = self
            .send_to_controller(request, "the ACLs", |response| {
                response.error_message.clone()
            })
            .await?;
        let pairs = response
            .resources
            .iter()
            .flat_map(|resource| resource.acls.iter().map(move |entry| (resource, entry)));
        let acls = pairs.filter_map(|(resource, entry)| {
            Some(Acl {
                kind: ResourceKind::numbered(resource.resource_type)?,
                name: resource.resource_name.to_string(),
                is_prefix: resource.pattern_type == PatternTypeFilter::Prefixed as i8,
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
        let request = CreateAclsRequest {
            creations: acls.iter().map(acl_to_wire).collect(),
        };
        self.send_to_controller(request, "the ACLs", |response| {
            response
                .results
                .iter()
                .find_map(|result| result.error_message.clone())
        })
        .await
        .map(drop)
    }

    /// Deletes exactly these ACLs: each becomes a DeleteAcls filter that matches nothing else.
    pub async fn remove_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        let filters = acls
            .iter()
            .map(acl_to_wire)
            .map(|creation| DeleteAclsFilter {
                resource_type_filter: creation.resource_type,
                resource_name_filter: Some(creation.resource_name),
                pattern_type_filter: creation.resource_pattern_type,
                principal_filter: Some(creation.principal),
                host_filter: Some(creation.host),
                operation: creation.operation,
                permission_type: creation.permission_type,
            });
        let request = DeleteAclsRequest {
            filters: filters.collect(),
        };
        self.send_to_controller(request, "the ACLs", |response| {
            response.filter_results.first()?.error_message.clone()
        })
        .await
        .map(drop)
    }

    /// Lists all client quotas, by entity. Skips entity types and quota keys that this client does
    /// not know.
    pub async fn list_quotas(
        &self,
    ) -> Result<BTreeMap<QuotaEntity, BTreeMap<QuotaKind, f64>>, ClientError> {
        let response = self
            .send_to_controller(
                DescribeClientQuotasRequest::default(),
                "the quotas",
                |response| response.error_message.clone(),
            )
            .await?;
        let entries = response.entries.iter().flatten().filter_map(|entry| {
            let parts = entry
                .entity
                .iter()
                .map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()));
            let rates = entry
                .values
                .iter()
                .filter_map(|quota| Some((QuotaKind::from_name(&quota.key)?, quota.value)));
            Some((QuotaEntity::from_parts(parts)?, rates.collect()))
        });
        Ok(entries.collect())
    }

    /// Sets client quotas of an entity, such as a user or a client id. A rate of `None` removes
    /// that quota.
    pub async fn set_quotas(
        &self,
        entity: &QuotaEntity,
        rates: &[(QuotaKind, Option<f64>)],
    ) -> Result<(), ClientError> {
        self.alter_quotas(entity, quota_request(entity, rates))
            .await
    }

    /// Fails as [`Admin::set_quotas`] would, and changes nothing.
    pub async fn validate_quotas(
        &self,
        entity: &QuotaEntity,
        rates: &[(QuotaKind, Option<f64>)],
    ) -> Result<(), ClientError> {
        let request = AlterClientQuotasRequest {
            validate_only: true,
            ..quota_request(entity, rates)
        };
        self.alter_quotas(entity, request).await
    }

    async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        request: AlterClientQuotasRequest,
    ) -> Result<(), ClientError> {
        self.send_to_controller(request, &entity.to_string(), |response| {
            response.entries.first()?.error_message.clone()
        })
        .await
        .map(drop)
    }

    /// Sends a request to the controller, and fails if any part of the response has an error.
    /// `subject` names the request's target in that error, and `error_message` finds the broker's
    /// text for it.
    async fn send_to_controller<R: Request + Send + Sync>(
        &self,
        request: R,
        subject: &str,
        error_message: fn(&R::Response) -> Option<Str>,
    ) -> Result<R::Response, ClientError> {
        let parse_response = |response: R::Response| {
            check_error_code::<R>(
                response.first_error().unwrap_or(0),
                error_message(&response).as_deref(),
                || subject.to_owned(),
            )?;
            Ok(response)
        };
        self.send_with_retries(TargetNode::Controller, |_| request.clone(), parse_response)
            .await
    }
}

fn quota_request(
    entity: &QuotaEntity,
    rates: &[(QuotaKind, Option<f64>)],
) -> AlterClientQuotasRequest {
    let parts = entity.parts().map(|(kind, name)| EntityData {
        entity_type: kind.into(),
        entity_name: name.map(Into::into),
    });
    let ops = rates.iter().map(|(kind, rate)| OpData {
        key: kind.name().into(),
        value: rate.unwrap_or_default(),
        remove: rate.is_none(),
    });
    let entries = vec![RequestEntryData {
        entity: parts.collect(),
        ops: ops.collect(),
    }];
    AlterClientQuotasRequest {
        entries,
        validate_only: false,
    }
}

/// Converts an ACL to its fields on the wire.
fn acl_to_wire(acl: &Acl) -> AclCreation {
    AclCreation {
        resource_type: acl.kind.number(),
        resource_name: acl.name.as_str().into(),
        resource_pattern_type: if acl.is_prefix {
            PatternTypeFilter::Prefixed
        } else {
            PatternTypeFilter::Literal
        } as i8,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.action.number(),
        permission_type: if acl.allows { ALLOW } else { DENY },
    }
}
