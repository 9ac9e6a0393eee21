//! Names the stored ACLs and quotas that do not do what they seem to do.

use broker::access::{Action, PolicyMistake, Resource};
use gateway::Agent;

use super::findings::Severity::{Info, Warning};
use super::findings::{Findings, ProblemKind};
use crate::inspector::Inspector;

const INEFFECTIVE_DENIAL: ProblemKind = ProblemKind {
    id: "denial_ineffective",
    severity: Warning,
    fix: "Add the ACL that was meant. Then remove this one with 'walser acl remove USER --ineffective'.",
    command: Some("walser acl list"),
};
/// Such an ACL opens nothing, and clusters that come from Kafka have some for their brokers.
const INEFFECTIVE_GRANT: ProblemKind = ProblemKind {
    id: "grant_ineffective",
    severity: Info,
    ..INEFFECTIVE_DENIAL
};
const INEFFECTIVE_QUOTA: ProblemKind = ProblemKind {
    id: "quota_ineffective",
    severity: Warning,
    fix: "Replace it with 'walser quota set', or set it to none.",
    command: Some("walser quota list"),
};

/// Reports the stored ACLs and quotas that cannot have their intended effect, for example because
/// they match nobody. Quotas are only checked for a caller that may see them.
pub(super) fn check_acls_and_quotas(agent: &Agent, findings: &mut Findings) {
    let policy = agent.gateway().guard().policy();
    let config = agent.gateway().config();
    let is_mistake = |defect: &PolicyMistake| match defect {
        // A user name that looks like a principal is fine if such a user exists.
        PolicyMistake::PrincipalAsName(user) => !policy.users().contains_key(user),
        _ => true,
    };

    let inspector = agent.gateway().extension::<Inspector>();
    let mut acl_mistakes = inspector.acl_mistakes.lock();
    acl_mistakes.update(&policy, &config.security.super_users);
    for (acl, defect) in &acl_mistakes.found {
        if is_mistake(defect) {
            let problem = if acl.allows {
                INEFFECTIVE_GRANT
            } else {
                INEFFECTIVE_DENIAL
            };
            findings.add(problem, format!("The ACL '{acl}' does not work: {defect}."));
        }
    }
    drop(acl_mistakes);

    if !agent.is_allowed(Action::DescribeConfigs, Resource::CLUSTER) {
        return;
    }
    for entity in policy.quotas().keys() {
        if let Some(defect) = entity.find_mistake().filter(is_mistake) {
            findings.add(
                INEFFECTIVE_QUOTA,
                format!("The quota of {entity} does not work: {defect}."),
            );
        }
    }
}
