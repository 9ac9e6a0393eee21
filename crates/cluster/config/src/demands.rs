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

    /// The name of the setting that exempts this front end from the [`Demands`], if there is one.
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

/// The weakest authentication that the Kafka listeners accept. The other front ends must not accept less.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    /// The name of a listener that requires a client certificate. `None` if any listener lets clients authenticate without one.
    pub certificate: Option<String>,
    /// The name of a listener on which a client certificate alone authenticates a client.
    pub certificate_login: Option<String>,
    /// Whether clients need a token instead of a password: no listener accepts a password, or only together with a certificate that
    /// other listeners do not require.
    pub token: bool,
    /// The name of the listener whose OAuth tokens are accepted. It requires a certificate only if `certificate` is set.
    pub issuer: Option<String>,
    /// The front ends that may accept weaker authentication.
    pub exempt: Vec<FrontEnd>,
}

impl Demands {
    /// Derives the requirements from those Kafka listeners with authentication that the most clients can reach.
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
        let reachable = || with_login().filter(|it| Some(reach(it)) == widest);
        let with_sasl = || reachable().filter(|it| it.protocol.has_sasl());
        let needs_certificate = |it: &&ListenerSecurity| {
            it.client_auth == ClientAuth::Required || !it.protocol.has_sasl()
        };
        let all_need_certificate = reachable().all(|it| needs_certificate(&it));
        let certificate = if all_need_certificate { reachable().next() } else { None };

        // A client's credentials must satisfy one listener completely. What different listeners accept is not combined.
        let usable = || with_sasl().filter(|it| certificate.is_some() || !needs_certificate(it));
        let takes_passwords =
            usable().flat_map(|it| &it.mechanisms).any(|it| *it != Mechanism::OauthBearer);
        let issuer = usable().find(|it| it.mechanisms.contains(&Mechanism::OauthBearer));
        Demands {
            certificate: certificate.map(|it| it.name.clone()),
            certificate_login: reachable()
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
