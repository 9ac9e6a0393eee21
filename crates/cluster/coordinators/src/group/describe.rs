//! Descriptions of a group.

use super::Group;
use super::state::{CONSUMER_PROTOCOL_TYPE, GroupState};
use crate::managed::kind::GroupType;
use crate::member_list::MemberRole;
use crate::reply::{
    DescribedMember, GroupDescription, GroupSubscriptions, ListedGroup, SubscriptionMismatch,
};
use crate::schema::subscription::subscribed_topics;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Group {
    /// Describes a classic group and its members. As in Kafka, the description has the last
    /// assignments during a rebalance, but no protocol and no metadata.
    pub(crate) fn describe(&self) -> GroupDescription {
        let is_stable = self.state == GroupState::Stable;
        let protocol = self.protocol_name.as_deref();
        let empty: Arc<[u8]> = Arc::from([]);
        let members = self.members.values().map(|member| DescribedMember {
            member_id: Arc::clone(&member.id),
            instance_id: member.instance_id.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            metadata: if is_stable {
                member.metadata(protocol)
            } else {
                Arc::clone(&empty)
            },
            assignment: Arc::clone(&member.assignment),
        });

        GroupDescription {
            group_id: self.id.to_string(),
            error: None,
            state: self.state,
            protocol_type: self.protocol_type.clone(),
            protocol_name: if is_stable {
                self.protocol_name.clone()
            } else {
                None
            },
            members: members.collect(),
        }
    }

    /// The group's entry in a `ListGroups` response. A group of RocketMQ consumers shows as a
    /// stable classic group. In a share group, the RocketMQ clients that consume its queues
    /// (observers) count as members.
    pub(crate) fn to_listed_group(&self) -> ListedGroup {
        let rocketmq_count = self
            .rocketmq_members
            .as_ref()
            .map_or(0, |member_list| member_list.members_and_observers().len());
        if self.active_rocketmq_members().is_some() {
            return ListedGroup {
                group_id: Arc::clone(&self.id),
                protocol_type: Some(CONSUMER_PROTOCOL_TYPE.into()),
                state: GroupState::Stable,
                group_type: "classic",
                members: rocketmq_count,
                subscriptions: GroupSubscriptions::default(),
            };
        }

        if let Some(managed) = &self.managed {
            let listed = managed.to_listed_group();
            let observer_count = if managed.group_type == GroupType::Share {
                rocketmq_count
            } else {
                0
            };
            return ListedGroup {
                members: listed.members + observer_count,
                ..listed
            };
        }

        ListedGroup {
            group_id: Arc::clone(&self.id),
            protocol_type: self.protocol_type.clone(),
            state: self.state,
            group_type: "classic",
            members: self.members.len(),
            subscriptions: GroupSubscriptions::default(),
        }
    }

    /// Sums up which topics and filters the members subscribe to, and how the members differ in
    /// them. Only RocketMQ clients have filters. Those that consume share-group queues are
    /// observers: they are listed with the group, but are not its members.
    pub(crate) fn summarize_subscriptions(&self) -> GroupSubscriptions {
        let topic_sets: BTreeSet<BTreeSet<&str>> =
            match (self.active_rocketmq_members(), &self.managed) {
                (Some(list), _) => list
                    .regular_members()
                    .map(|(_, filters)| filters.iter().map(|(topic, _)| &**topic).collect())
                    .collect(),
                (None, Some(managed)) => managed.subscribed_names().collect(),
                (None, None) => {
                    let members = self
                        .members
                        .values()
                        .filter(|_| self.uses_consumer_protocol());
                    let topics = members.filter_map(|member| {
                        subscribed_topics(&member.protocols.first()?.metadata).ok()
                    });
                    topics.map(BTreeSet::from_iter).collect()
                }
            };

        let topics = BTreeSet::from_iter(topic_sets.iter().flatten());
        let is_share = self
            .managed
            .as_ref()
            .is_some_and(|managed| managed.group_type == GroupType::Share);
        let member_list = self.rocketmq_members.as_deref();
        let has_observers = member_list.is_some_and(|list| list.observers().next().is_some());
        let role = if is_share {
            MemberRole::Observer
        } else {
            MemberRole::Regular
        };
        let filters = BTreeSet::from_iter(
            member_list
                .into_iter()
                .flat_map(|list| list.with_role(role))
                .flat_map(|(_, filters)| filters),
        );
        // The filters are sorted by topic, so two filters for one topic are adjacent.
        let has_conflicting_filters = filters
            .iter()
            .zip(filters.iter().skip(1))
            .any(|((topic, _), (next_topic, _))| topic == next_topic);
        let mismatch = if has_observers && !is_share && !topic_sets.is_empty() {
            Some(SubscriptionMismatch::Protocols)
        } else if has_conflicting_filters {
            Some(SubscriptionMismatch::Filters)
        } else if topic_sets.len() < 2 {
            None
        } else if self.active_rocketmq_members().is_some() {
            Some(SubscriptionMismatch::UnassignedTopics)
        } else {
            Some(SubscriptionMismatch::Topics)
        };

        let filters = filters
            .into_iter()
            .map(|(topic, filter)| (Arc::from(&**topic), filter.text.to_string()))
            .collect();
        GroupSubscriptions {
            filters,
            topics: topics.into_iter().map(|topic| Arc::from(*topic)).collect(),
            mismatch,
        }
    }
}
