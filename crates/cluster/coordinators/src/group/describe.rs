//! Descriptions of a group.

use super::Group;
use super::state::{CONSUMER, GroupState};
use crate::reply::{DescribedMember, GroupDescription, ListedGroup};
use std::sync::Arc;

impl Group {
    /// The group with its members. As in Kafka, the description has the last assignments during a
    /// rebalance, but no protocol and no metadata.
    pub(crate) fn describe(&self) -> GroupDescription {
        let stable = self.state == GroupState::Stable;
        let protocol = self.protocol_name.as_deref();
        let empty: Arc<[u8]> = Arc::from([]);
        let members = self.members.values().map(|m| DescribedMember {
            member_id: Arc::clone(&m.id),
            instance_id: m.instance_id.clone(),
            client_id: Arc::clone(&m.client_id),
            client_host: Arc::clone(&m.client_host),
            metadata: if stable { m.metadata(protocol) } else { Arc::clone(&empty) },
            assignment: Arc::clone(&m.assignment),
        });
        GroupDescription {
            group_id: self.id.to_string(),
            error: None,
            state: self.state,
            protocol_type: self.protocol_type.clone(),
            protocol_name: if stable { self.protocol_name.clone() } else { None },
            members: members.collect(),
        }
    }

    /// The group in a list.
    pub(crate) fn list(&self) -> ListedGroup {
        let present =
            self.member_list.as_ref().map_or(0, |member_list| member_list.present().len());
        if self.attended().is_some() {
            return ListedGroup {
                group_id: Arc::clone(&self.id),
                protocol_type: Some(CONSUMER.into()),
                state: GroupState::Stable,
                group_type: "classic",
                members: present,
            };
        }
        if let Some(managed) = &self.managed {
            let listed = managed.list();
            return ListedGroup { members: listed.members + present, ..listed };
        }
        ListedGroup {
            group_id: Arc::clone(&self.id),
            protocol_type: self.protocol_type.clone(),
            state: self.state,
            group_type: "classic",
            members: self.members.len(),
        }
    }
}
