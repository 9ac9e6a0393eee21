//! The user for whom the broker writes a record later, such as a delayed message.
//!
//! The author is stored with the record, so that every later leader can check the user's denials.

use std::net::IpAddr;

use access::{Acl, Acls, Action, Policy, Resource, UserId, deleted_principal};
use config::SecurityConfig;

/// The sender of a record, with what its permission to send was checked on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordAuthor<'a> {
    /// `User:NAME`.
    pub principal: &'a str,
    /// Tells it from a later user with its name.
    pub user: UserId,
    /// The address from which it sent the record.
    pub address: IpAddr,
    /// Where it sent the record.
    pub destination: Destination<'a>,
}

/// Where an author has sent a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination<'a> {
    /// To the topic that stores it.
    Topic,
    /// To the AMQP exchange for which this pseudo-topic stands.
    Exchange(&'a str),
    /// To an MQTT topic.
    Mqtt {
        /// The publisher's client id.
        client: &'a str,
        /// The MQTT topic.
        name: &'a str,
    },
}

impl<'a> RecordAuthor<'a> {
    /// The author with this principal and address. A client without a login has no `user`.
    #[must_use]
    pub fn new(
        (principal, address): (&'a str, IpAddr),
        user: Option<UserId>,
        destination: Destination<'a>,
    ) -> RecordAuthor<'a> {
        RecordAuthor {
            principal,
            user: user.unwrap_or_default(),
            address,
            destination,
        }
    }

    /// Encodes who produced a delayed record, for storage. The fields are separated by NUL; only
    /// the last one can contain a NUL that a client has chosen. A letter gives the destination: `t`
    /// for the topic, `x` for an AMQP exchange, `m` for MQTT.
    #[must_use]
    pub fn encode(&self) -> String {
        let RecordAuthor {
            principal,
            user: UserId(user),
            address,
            destination,
        } = self;
        let identity = format!("{address}\0{principal}\0{user:x}");
        match destination {
            Destination::Topic => format!("{identity}\0t"),
            Destination::Exchange(exchange) => format!("{identity}\0x\0{exchange}"),
            Destination::Mqtt { client, name } => format!("{identity}\0m\0{client}\0{name}"),
        }
    }

    /// Parses the NUL-separated fields that [`RecordAuthor::encode`] writes: address, principal,
    /// user id in hexadecimal, a letter for the kind of destination, and its name. `None` if they
    /// are malformed.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<RecordAuthor<'a>> {
        let mut fields = str::from_utf8(bytes).ok()?.splitn(5, '\0');
        let address = fields.next()?.parse().ok()?;
        let principal = fields.next()?;
        let user = UserId(u64::from_str_radix(fields.next()?, 16).ok()?);
        let destination = match fields.next()? {
            "x" => Destination::Exchange(fields.next()?),
            "m" => {
                let (client, name) = fields.next()?.split_once('\0')?;
                Destination::Mqtt { client, name }
            }
            _ => Destination::Topic,
        };
        Some(RecordAuthor {
            principal,
            user,
            address,
            destination,
        })
    }

    /// For a record that the broker delivers later: the deny ACL that would now stop its producer
    /// (the author) from sending it. The record is stored in `topic`.
    ///
    /// A deleted user's deny ACLs are kept under another principal name. They apply if the author's
    /// user has been deleted since.
    #[must_use]
    pub fn denying_acl<'p>(
        &self,
        config: &SecurityConfig,
        policy: &'p Policy,
        topic: &str,
    ) -> Option<&'p Acl> {
        let denying_acl_for = |principal: &str| {
            RecordAuthor { principal, ..*self }.denying_acl_in(config, policy.acls(), topic)
        };
        let current_user_id = policy.user_id(self.principal.strip_prefix("User:")?);
        if current_user_id == Some(self.user) {
            return denying_acl_for(self.principal);
        }

        // A deny ACL under the original name also counts, unless a new user has taken that name.
        let deleted_name = deleted_principal(self.principal);
        denying_acl_for(&deleted_name)
            .or_else(|| denying_acl_for(self.principal).filter(|_| current_user_id.is_none()))
    }

    /// The ACL in `acls` that denies this author writing to the record's destination: `topic`, an
    /// AMQP exchange or an MQTT topic. Super users are never denied.
    fn denying_acl_in<'p>(
        &self,
        config: &SecurityConfig,
        acls: &'p Acls,
        topic: &str,
    ) -> Option<&'p Acl> {
        let RecordAuthor {
            principal,
            address,
            destination,
            ..
        } = *self;
        let is_super_user = || config.super_users.iter().any(|user| user == principal);
        if !config.enforces_acls || !acls.has_denials(principal) || is_super_user() {
            return None;
        }

        let denying =
            |name| acls.find_denial(principal, address, Action::Write, Resource::topic(name));
        match destination {
            Destination::Topic => denying(topic),
            Destination::Exchange(exchange) => denying(exchange),
            Destination::Mqtt { client, name } => denying(topic).or_else(|| {
                acls.find_deciding_mqtt((principal, address, client), Action::Write, name)
                    .filter(|acl| !acl.allows)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_author_is_denied_what_it_could_not_send_now() {
        let mut config = config::BrokerConfig::default().security;
        config.enforces_acls = true;
        let mut policy = Policy::default();
        for name in ["pay", "@/late", "mqtt:plant/%c/#"] {
            let acl = Acl::allowing("User:*", Action::Write, Resource::topic(name));
            let acl = Acl {
                allows: false,
                host: "10.0.0.0/8".to_owned(),
                ..acl
            };
            policy.apply(&access::PolicyChange::AddAcl(acl));
        }

        let valve = Destination::Mqtt {
            client: "valve",
            name: "plant/valve/set",
        };
        let pump = Destination::Mqtt {
            client: "pump",
            name: "plant/valve/set",
        };
        for (principal, network, destination, topic, is_denied) in [
            ("User:eve", 10, Destination::Topic, "pay", true),
            ("User:eve", 11, Destination::Topic, "pay", false),
            ("User:admin", 10, Destination::Topic, "pay", false),
            (
                "User:eve",
                10,
                Destination::Exchange("@/late"),
                "jobs",
                true,
            ),
            (
                "User:eve",
                10,
                Destination::Exchange("@/other"),
                "jobs",
                false,
            ),
            ("User:eve", 10, valve, "mqtt", true),
            ("User:eve", 10, pump, "mqtt", false),
        ] {
            let author =
                RecordAuthor::new((principal, [network, 0, 0, 1].into()), None, destination);
            assert_eq!(
                RecordAuthor::decode(author.encode().as_bytes()),
                Some(author)
            );
            assert_eq!(
                author.denying_acl(&config, &policy, topic).is_some(),
                is_denied,
                "{author:?}"
            );
        }
    }
}
