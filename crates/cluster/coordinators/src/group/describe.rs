//! Descriptions of a group.

use super::Group;
use super::state::{CONSUMER, GroupState};
use crate::managed::kind::Kind;
use crate::reply::{
    DescribedMember, GroupDescription, GroupSubscriptions, ListedGroup, SubscriptionMismatch,
};
use crate::schema::subscription::subscribed_topics;
use std::collections::BTreeSet;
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

    /// The group's entry in a `ListGroups` response.
    pub(crate) fn list(&self) -> ListedGroup {
        let present =
            self.member_list.as_ref().map_or(0, |member_list| member_list.present().len());
        if self.active_member_list().is_some() {
            return ListedGroup {
                group_id: Arc::clone(&self.id),
                protocol_type: Some(CONSUMER.into()),
                state: GroupState::Stable,
                group_type: "classic",
                members: present,
                interests: GroupSubscriptions::default(),
            };
        }

        if let Some(managed) = &self.managed {
            let listed = managed.list();
            let guests = if managed.kind == Kind::Share { present } else { 0 };
            return ListedGroup { members: listed.members + guests, ..listed };
        }

        ListedGroup {
            group_id: Arc::clone(&self.id),
            protocol_type: self.protocol_type.clone(),
            state: self.state,
            group_type: "classic",
            members: self.members.len(),
            interests: GroupSubscriptions::default(),
        }
    }

    /// Sums up which topics and filters the members subscribe to, and how the members differ in them.
    pub(crate) fn interests(&self) -> GroupSubscriptions {
        let topic_sets: BTreeSet<BTreeSet<&str>> = match (self.active_member_list(), &self.managed)
        {
            (Some(list), _) => list
                .regular_members()
                .map(|(_, filters)| filters.iter().map(|(topic, _)| &**topic).collect())
                .collect(),
            (None, Some(managed)) => managed.subscribed_names().collect(),
            (None, None) => {
                let members = self.members.values().filter(|_| self.uses_consumer_protocol());
                let topics = members
                    .filter_map(|it| subscribed_topics(&it.protocols.first()?.metadata).ok());
                topics.map(BTreeSet::from_iter).collect()
            }
        };

        let topics = BTreeSet::from_iter(topic_sets.iter().flatten());
        let is_share = self.managed.as_ref().is_some_and(|it| it.kind == Kind::Share);
        let list = self.member_list.as_deref();
        let has_guests = list.is_some_and(|it| it.guests().next().is_some());
        let filters = BTreeSet::from_iter(
            list.into_iter()
                .flat_map(|list| list.of_kind(is_share))
                .flat_map(|(_, filters)| filters),
        );
        let mixture = match () {
            () if has_guests && !is_share && !topic_sets.is_empty() => {
                Some(SubscriptionMismatch::Protocols)
            }
            () if filters.iter().zip(filters.iter().skip(1)).any(|(one, next)| one.0 == next.0) => {
                Some(SubscriptionMismatch::Filters)
            }
            () if topic_sets.len() < 2 => None,
            () if self.active_member_list().is_some() => {
                Some(SubscriptionMismatch::UnassignedTopics)
            }
            () => Some(SubscriptionMismatch::Topics),
        };

        let filters = filters
            .into_iter()
            .map(|(topic, filter)| (Arc::from(&**topic), filter.text.to_string()))
            .collect();
        GroupSubscriptions {
            filters,
            topics: topics.into_iter().map(|it| Arc::from(*it)).collect(),
            mixture,
        }
    }
}
