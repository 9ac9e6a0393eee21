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
    pub const ALL: [QuotaKind; 5] =
        [Self::Produce, Self::Fetch, Self::RequestTime, Self::Mutations, Self::Connections];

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
    #[deprecated = "RN:pub:550189:named:from_name"]
    pub fn named(name: &str) -> Option<QuotaKind> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// The value of a quota. It stores the bits of an `f64`, so that metadata records can be compared for equality.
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

/// One part of an [`Entity`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[deprecated = "RN:pub:2060357:Name:EntityName"]
pub enum Name {
    /// Every user, client id or address that has no quota of its own.
    Default,
    /// The user, client id or address with this name.
    Named(Arc<str>),
}

impl Name {
    /// `None` is the default, as in Kafka's protocol.
    #[must_use]
    pub fn new(name: Option<&str>) -> Name {
        name.map_or(Name::Default, |name| Name::Named(name.into()))
    }

    /// The name; `None` for the default.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Name::Default => None,
            Name::Named(name) => Some(name),
        }
    }
}

/// The clients that share a quota: a user, a client id, both together, or an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[deprecated = "RN:pub:5538718:Entity:QuotaEntity"]
pub struct Entity {
    /// The user, without `User:`.
    pub user: Option<Name>,
    /// The client id.
    pub client: Option<Name>,
    /// The address, in the form of [`Entity::address`].
    pub ip: Option<Name>,
}

impl Entity {
    /// The entity of an address.
    #[must_use]
    #[deprecated = "RN:pub:1136403:address:from_address"]
    pub fn address(address: IpAddr) -> Entity {
        Entity {
            ip: Some(Name::Named(address.to_canonical().to_string().into())),
            ..Entity::default()
        }
    }

    /// Builds a quota entity from Kafka's pairs of entity type and name. A name of `None` is the default entity. Returns `None` if a type is unknown or comes twice.
    pub fn from_parts<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Option<Entity> {
        let mut entity = Entity::default();
        for (entity_type, name) in parts {
            let (part, canonical_name) = match entity_type {
                "user" => (&mut entity.user, None),
                "client-id" => (&mut entity.client, None),
                "ip" => {
                    (&mut entity.ip, name.and_then(|text| Entity::address(text.parse().ok()?).ip))
                }
                _ => return None,
            };
            if part.is_some() {
                return None;
            }
            *part = Some(canonical_name.unwrap_or_else(|| Name::new(name)));
        }
        Some(entity)
    }

    /// The parts with Kafka's type names.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let all = [("user", &self.user), ("client-id", &self.client), ("ip", &self.ip)];
        all.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?.text())))
    }

    /// Lists the entities whose quota may apply to this client, in Kafka's order of precedence. Each part is tried with its name, then as the default, then left out.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = Entity> {
        let alternatives = |part: &Option<Name>| {
            let name_then_default =
                part.clone().into_iter().flat_map(|name| [Some(name), Some(Name::Default)]);
            name_then_default.chain([None])
        };
        let pairs = alternatives(&self.user).flat_map(move |user| {
            alternatives(&self.client).map(move |client| (user.clone(), client))
        });
        pairs.flat_map(move |(user, client)| {
            alternatives(&self.ip).map(move |ip| Entity {
                user: user.clone(),
                client: client.clone(),
                ip,
            })
        })
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part =
            |(kind, name): (&str, Option<&str>)| format!("{kind} {}", name.unwrap_or("(default)"));
        f.write_str(&self.parts().map(part).collect::<Vec<_>>().join(", "))
    }
}
