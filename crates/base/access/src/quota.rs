//! What a quota limits, and whom.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// What a quota limits, for each second and on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum QuotaKind {
    /// Bytes written.
    Produce,
    /// Bytes read.
    Fetch,
    /// Hundredths of a second that a thread spends on requests.
    RequestTime,
    /// Partitions created or deleted.
    Mutations,
    /// New connections. This is the only quota of an address.
    Connections,
}

impl QuotaKind {
    /// Every kind.
    pub const ALL: [QuotaKind; 5] = [
        Self::Produce,
        Self::Fetch,
        Self::RequestTime,
        Self::Mutations,
        Self::Connections,
    ];

    /// Its name in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            QuotaKind::Produce => "producer_byte_rate",
            QuotaKind::Fetch => "consumer_byte_rate",
            QuotaKind::RequestTime => "request_percentage",
            QuotaKind::Mutations => "controller_mutation_rate",
            QuotaKind::Connections => "connection_creation_rate",
        }
    }

    /// The kind with this name in Kafka.
    #[must_use]
    pub fn from_name(name: &str) -> Option<QuotaKind> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// The value of a quota. It stores the bits of an `f64`, so that metadata records can be compared
/// for equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate(u64);

impl Rate {
    /// Creates a rate from an amount per second.
    #[must_use]
    pub fn new(per_second: f64) -> Rate {
        Rate(per_second.to_bits())
    }

    /// The amount for each second.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// One part of an [`QuotaEntity`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EntityName {
    /// Every user, client id or address that has no quota of its own.
    Default,
    /// The user, client id or address with this name.
    Named(Arc<str>),
}

impl EntityName {
    /// `None` is the default, as in Kafka's protocol.
    #[must_use]
    pub fn new(name: Option<&str>) -> EntityName {
        name.map_or(EntityName::Default, |name| EntityName::Named(name.into()))
    }

    /// The name; `None` for the default.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            EntityName::Default => None,
            EntityName::Named(name) => Some(name),
        }
    }
}

/// The clients that share a quota: a user, a client id, both together, or an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QuotaEntity {
    /// The user, without `User:`.
    pub user: Option<EntityName>,
    /// The client id.
    pub client: Option<EntityName>,
    /// The address, in the form of [`QuotaEntity::from_address`].
    pub ip: Option<EntityName>,
}

impl QuotaEntity {
    /// The entity of an address.
    #[must_use]
    pub fn from_address(address: IpAddr) -> QuotaEntity {
        QuotaEntity {
            ip: Some(EntityName::Named(address.to_canonical().to_string().into())),
            ..QuotaEntity::default()
        }
    }

    /// Builds a quota entity from Kafka's pairs of entity type and name. A name of `None` is the
    /// default entity. Returns `None` if a type is unknown or comes twice.
    pub fn from_parts<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Option<QuotaEntity> {
        let mut entity = QuotaEntity::default();
        for (entity_type, name) in parts {
            let (part, canonical_name) = match entity_type {
                "user" => (&mut entity.user, None),
                "client-id" => (&mut entity.client, None),
                "ip" => (
                    &mut entity.ip,
                    name.and_then(|text| QuotaEntity::from_address(text.parse().ok()?).ip),
                ),
                _ => return None,
            };
            if part.is_some() {
                return None;
            }
            *part = Some(canonical_name.unwrap_or_else(|| EntityName::new(name)));
        }
        Some(entity)
    }

    /// The parts with Kafka's type names.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let all = [
            ("user", &self.user),
            ("client-id", &self.client),
            ("ip", &self.ip),
        ];
        all.into_iter()
            .filter_map(|(kind, name)| Some((kind, name.as_ref()?.text())))
    }

    /// Lists the entities whose quota may apply to this client, in Kafka's order of precedence.
    /// Each part is tried with its name, then as the default, then left out.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = QuotaEntity> {
        let alternatives = |part: &Option<EntityName>| {
            let name_then_default = part
                .clone()
                .into_iter()
                .flat_map(|name| [Some(name), Some(EntityName::Default)]);
            name_then_default.chain([None])
        };
        let pairs = alternatives(&self.user).flat_map(move |user| {
            alternatives(&self.client).map(move |client| (user.clone(), client))
        });
        pairs.flat_map(move |(user, client)| {
            alternatives(&self.ip).map(move |ip| QuotaEntity {
                user: user.clone(),
                client: client.clone(),
                ip,
            })
        })
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part =
            |(kind, name): (&str, Option<&str>)| format!("{kind} {}", name.unwrap_or("(default)"));
        f.write_str(&self.parts().map(part).collect::<Vec<_>>().join(", "))
    }
}
