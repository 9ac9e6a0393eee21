//! Names the stored ACLs and quotas that do not do what they seem to do.

use broker::access::{Action, Defect, Resource};
use gateway::Agent;

use super::findings::Severity::{Info, Warning};
use super::findings::{Findings, Problem};

const DENIAL: Problem = Problem {
    id: "denial_ineffective",
    severity: Warning,
    fix: "Add the ACL that was meant. Then remove this one with 'walser acl remove USER --ineffective'.",
    command: Some("walser acl list"),
};
/// Such an ACL opens nothing, and clusters that come from Kafka have some for their brokers.
const GRANT: Problem = Problem { id: "grant_ineffective", severity: Info, ..DENIAL };
const QUOTA: Problem = Problem {
    id: "quota_ineffective",
    severity: Warning,
    fix: "Replace it with 'walser quota set', or set it to none.",
    command: Some("walser quota list"),
};

pub(super) fn report(agent: &Agent, findings: &mut Findings) {
    let policy = agent.gateway().guard().policy();
    let config = agent.gateway().config();
    let is_mistake = |defect: &Defect| match defect {
        Defect::PrincipalAsName(user) => !policy.users().contains_key(user),
        _ => true,
    };

    for acl in policy.acls().iter() {
        if let Some(defect) = acl.defect(&config.security.super_users).filter(is_mistake) {
            let problem = if acl.allows { GRANT } else { DENIAL };
            findings.add(problem, format!("The ACL '{acl}' does not work: {defect}."));
        }
    }

    if !agent.may(Action::DescribeConfigs, Resource::CLUSTER) {
        return;
    }
    for entity in policy.quotas().keys() {
        if let Some(defect) = entity.defect().filter(is_mistake) {
            findings.add(QUOTA, format!("The quota of {entity} does not work: {defect}."));
        }
    }
}
