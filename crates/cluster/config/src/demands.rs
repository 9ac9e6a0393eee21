//! What the Kafka listeners demand of a client, so that no other front end asks for less.

use access::scram::Mechanism;

use super::listener::Listener;
use crate::listener_security::{ClientAuth, ListenerSecurity};
use crate::reader::Reader;

/// A front end beside Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontEnd {
    /// The HTTP API and the console.
    Http,
    /// RocketMQ's gRPC.
    RocketMq,
    /// MQTT.
    Mqtt,
    /// AMQP and STOMP.
    Amqp,
    /// NATS.
    Nats,
    /// A protocol that a program adds to its broker.
    Other,
}

impl FrontEnd {
    const ALL: [FrontEnd; 5] =
        [FrontEnd::Http, FrontEnd::RocketMq, FrontEnd::Mqtt, FrontEnd::Amqp, FrontEnd::Nats];

    /// The setting that frees it from the [`Demands`], if it has one.
    #[must_use]
    pub fn exemption(self) -> Option<&'static str> {
        Some(match self {
            FrontEnd::Http => "http.allow.weaker.login",
            FrontEnd::RocketMq => "rocketmq.allow.weaker.login",
            FrontEnd::Mqtt => "mqtt.allow.weaker.login",
            FrontEnd::Amqp => "amqp.allow.weaker.login",
            FrontEnd::Nats => "nats.allow.weaker.login",
            FrontEnd::Other => return None,
        })
    }
}

/// The least that a Kafka client has to show when it logs in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    /// A listener that demands a client certificate, unless another one lets clients log in without.
    pub certificate: Option<String>,
    /// A listener on which a client certificate alone is a login.
    pub certificate_login: Option<String>,
    /// Whether passwords are refused: no listener takes one, or only with a certificate that others do not demand.
    pub token: bool,
    /// The listener whose tokens are accepted. It demands no more than `certificate`.
    pub issuer: Option<String>,
    /// The front ends that may ask for less.
    pub exempt: Vec<FrontEnd>,
}

impl Demands {
    pub(crate) fn read(
        read: Reader<'_>,
        listeners: &[ListenerSecurity],
        addresses: &[Listener],
    ) -> Demands {
        let for_nodes = read.text("inter.broker.listener.name").unwrap_or_default();
        // Fewer clients reach a listener on loopback or one for nodes. It counts only if there is no other.
        let reach = |listener: &ListenerSecurity| {
            let is_local = addresses.iter().any(|it| it.name == listener.name && it.is_loopback());
            (!is_local, !listener.name.eq_ignore_ascii_case(&for_nodes))
        };
        let with_login = || listeners.iter().filter(|it| it.has_login());
        let widest = with_login().map(reach).max();
        let public = || with_login().filter(|it| Some(reach(it)) == widest);
        let with_sasl = || public().filter(|it| it.protocol.has_sasl());
        let needs_certificate = |it: &&ListenerSecurity| {
            it.client_auth == ClientAuth::Required || !it.protocol.has_sasl()
        };
        let certificate = public().next().filter(|_| public().all(|it| needs_certificate(&it)));

        // A login has to be enough for one listener. Parts of what several take do not add up.
        let takers = || with_sasl().filter(|it| certificate.is_some() || !needs_certificate(it));
        let takes_passwords =
            takers().flat_map(|it| &it.mechanisms).any(|it| *it != Mechanism::OauthBearer);
        let issuer = takers().find(|it| it.mechanisms.contains(&Mechanism::OauthBearer));
        Demands {
            certificate: certificate.map(|it| it.name.clone()),
            certificate_login: public()
                .find(|it| !it.protocol.has_sasl())
                .map(|it| it.name.clone()),
            token: with_sasl().next().is_some() && !takes_passwords,
            issuer: issuer.map(|it| it.name.clone()),
            exempt: FrontEnd::ALL
                .into_iter()
                .filter(|it| it.exemption().is_some_and(|key| read.boolean(key)))
                .collect(),
        }
    }
}
