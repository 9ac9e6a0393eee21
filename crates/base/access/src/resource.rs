//! What permissions are about: resources, and actions on them. The numbers are Kafka's.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an enum whose variants have a number in Kafka's protocol and a name for people.
macro_rules! numbered {
    ($(#[$doc:meta])* $enum:ident { $($(#[$about:meta])* $variant:ident = $number:literal $name:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $enum {
            $($(#[$about])* $variant,)+
        }

        impl $enum {
            /// Every variant.
            pub const ALL: &[$enum] = &[$($enum::$variant),+];

            /// Its number in Kafka's protocol.
            #[must_use]
            pub const fn number(self) -> i8 {
                match self { $($enum::$variant => $number),+ }
            }

            /// Its name for people.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $($enum::$variant => $name),+ }
            }

            /// The variant with this number.
            #[must_use]
            pub fn numbered(number: i8) -> Option<$enum> {
                Self::ALL.iter().copied().find(|variant| variant.number() == number)
            }

            /// The variant with this name, in any case, with or without `-` and `_`.
            #[must_use]
            pub fn named(name: &str) -> Option<$enum> {
                let bare = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
                Self::ALL.iter().copied().find(|variant| bare(variant.name()) == bare(name))
            }
        }
    };
}

numbered! {
    /// A kind of resource.
    ResourceKind {
        /// A topic.
        Topic = 2 "topic",
        /// A group of any kind.
        Group = 3 "group",
        /// The cluster.
        Cluster = 4 "cluster",
        /// A transactional id.
        TransactionalId = 5 "transactional-id",
        /// A delegation token, by its id.
        DelegationToken = 6 "delegation-token",
        /// A principal, as the owner of delegation tokens.
        User = 7 "user",
    }
}

numbered! {
    /// What Kafka calls an operation.
    Action {
        /// Every action.
        All = 2 "all",
        /// Consume, and be a member of a group.
        Read = 3 "read",
        /// Produce.
        Write = 4 "write",
        /// Create topics.
        Create = 5 "create",
        /// Delete topics, records or groups.
        Delete = 6 "delete",
        /// Add partitions; change users, ACLs and the assignment of replicas.
        Alter = 7 "alter",
        /// See that a resource exists, and its state.
        Describe = 8 "describe",
        /// Kafka's action for brokers. Walser knows nodes by their certificates.
        ClusterAction = 9 "cluster-action",
        /// See settings and quotas.
        DescribeConfigs = 10 "describe-configs",
        /// Change settings and quotas.
        AlterConfigs = 11 "alter-configs",
        /// Get a producer id without the right to write to any topic.
        IdempotentWrite = 12 "idempotent-write",
        /// Create delegation tokens for another principal.
        CreateTokens = 13 "create-tokens",
        /// See the delegation tokens of another principal.
        DescribeTokens = 14 "describe-tokens",
        /// Take part in a two-phase commit.
        TwoPhaseCommit = 15 "two-phase-commit",
    }
}

impl ResourceKind {
    /// The ACL operations that Kafka defines for this kind of resource.
    #[must_use]
    pub const fn actions(self) -> &'static [Action] {
        use Action::*;
        match self {
            ResourceKind::Topic => &[
                Read,
                Write,
                Create,
                Delete,
                Alter,
                Describe,
                DescribeConfigs,
                AlterConfigs,
            ],
            ResourceKind::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceKind::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            ResourceKind::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceKind::DelegationToken => &[Describe],
            ResourceKind::User => &[CreateTokens, DescribeTokens],
        }
    }
}

impl Action {
    /// Whether allowing this action also allows `other`.
    pub(crate) fn implies(self, other: Action) -> bool {
        use Action::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        matches!(
            (self, other),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        )
    }
}

/// The pseudo-topic `mqtt:PATTERN` stands for MQTT topics. No real topic has a colon, and Kafka's
/// tools can manage such ACLs.
pub const MQTT_ACL_PREFIX: &str = "mqtt:";
/// The pseudo-topic `nats:PATTERN` stands for NATS subjects.
pub const NATS_ACL_PREFIX: &str = "nats:";
/// The pseudo-topic `amqp:VHOST/REGEX` stands for the queues and exchanges of a virtual host, as a
/// permission of RabbitMQ does.
pub const AMQP_ACL_PREFIX: &str = "amqp:";
/// The topic `@notify:APP` stands for an application of notices. No prefix of a real topic covers
/// it.
pub const NOTIFY_APP_ACL_PREFIX: &str = "@notify:";
/// The topic `@schema:SUBJECT` stands for a subject of the schema registry.
pub const SCHEMA_ACL_PREFIX: &str = "@schema:";
/// A denial of reading the topic `@purge:TOPIC` keeps a reader of that queue from purging it.
pub const PURGE_ACL_PREFIX: &str = "@purge:";
/// Allowing a user to read `@copies:TOPIC` exempts it from the denials that the topic has from the
/// sources of its copies.
pub const COPIES_ACL_PREFIX: &str = "@copies:";

/// Describing this topic opens RabbitMQ's management API. Altering it allows policies where the
/// user has an [`AMQP_ACL_PREFIX`] ACL.
pub const MANAGEMENT_ACL_TOPIC: &str = "@management";

/// Followed by a group's name, this is the topic where the group's failed messages wait for a
/// retry. The prefix `retry.` would collide with topics that users have.
pub const RETRY_PREFIX: &str = "walser-retry.";
/// The topic with the events of RocketMQ's messages. The key of a record is a message id, and its
/// value is JSON.
pub const TRACE_TOPIC: &str = "walser-trace";

/// The internal topics. A test compares this list with the broker's table of them.
const INTERNAL_TOPICS: [&str; 8] = [
    "__actors",
    "__consumer_offsets",
    "__jetstream",
    "__mqtt_state",
    "__notify",
    "__schemas",
    "__share_group_state",
    "__transaction_state",
];

/// One resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// Its kind.
    pub kind: ResourceKind,
    /// Its name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster, which always has this name.
    pub const CLUSTER: Resource<'static> = Resource {
        kind: ResourceKind::Cluster,
        name: "kafka-cluster",
    };

    /// A topic.
    #[must_use]
    pub fn topic(name: &'a str) -> Resource<'a> {
        Resource {
            kind: ResourceKind::Topic,
            name,
        }
    }

    /// A group.
    #[must_use]
    pub fn group(name: &'a str) -> Resource<'a> {
        Resource {
            kind: ResourceKind::Group,
            name,
        }
    }

    /// The MQTT topic or filter, if this resource stands for MQTT topics.
    #[must_use]
    pub fn mqtt_filter(self) -> Option<&'a str> {
        self.name
            .strip_prefix(MQTT_ACL_PREFIX)
            .filter(|_| self.kind == ResourceKind::Topic)
    }

    /// The NATS subject or filter, if this resource stands for NATS subjects.
    #[must_use]
    pub fn nats_filter(self) -> Option<&'a str> {
        self.name
            .strip_prefix(NATS_ACL_PREFIX)
            .filter(|_| self.kind == ResourceKind::Topic)
    }

    /// The escaped virtual host and the name of an AMQP exchange, if it stands for one.
    #[must_use]
    pub fn amqp_exchange(self) -> Option<(&'a str, &'a str)> {
        let (vhost, name) = self.name.strip_prefix('@')?.split_once('/')?;
        // A subject of the schema registry may have a slash too.
        (self.kind == ResourceKind::Topic && !vhost.contains(':')).then_some((vhost, name))
    }

    /// Whether the action reads an internal topic or changes its settings. Such a topic holds the
    /// data of all users, so access to it bypasses the ACLs about that data.
    #[must_use]
    pub fn exposes_internal_topic(self, action: Action) -> bool {
        matches!(action, Action::Read | Action::AlterConfigs)
            && self.kind == ResourceKind::Topic
            && INTERNAL_TOPICS.contains(&self.name)
    }

    /// Whether the action exposes the data of other users: it reads or reconfigures an internal
    /// topic, or the resource is a notification app.
    pub(crate) fn exposes_other_users(self, action: Action) -> bool {
        self.exposes_internal_topic(action)
            || (self.kind == ResourceKind::Topic && self.name.starts_with(NOTIFY_APP_ACL_PREFIX))
    }

    /// Whether the action reads a retry or trace topic, into which the broker may have copied data
    /// from any topic.
    #[must_use]
    pub fn reads_retry_or_trace(self, action: Action) -> bool {
        (action, self.kind) == (Action::Read, ResourceKind::Topic)
            && (self.name.starts_with(RETRY_PREFIX) || self.name == TRACE_TOPIC)
    }

    /// A transactional id.
    #[must_use]
    pub fn transactional_id(name: &'a str) -> Resource<'a> {
        Resource {
            kind: ResourceKind::TransactionalId,
            name,
        }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ResourceKind::Cluster => f.write_str("the cluster"),
            kind => write!(f, "{} {}", kind.name(), self.name),
        }
    }
}
