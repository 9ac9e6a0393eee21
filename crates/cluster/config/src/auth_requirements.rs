//! What the Kafka listeners demand of a client, so that no other front end asks for less.

use access::scram::Mechanism;

use super::listener::Listener;
use crate::listener_security::{ClientAuth, ListenerSecurity};
use crate::reader::SettingsReader;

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
    const ALL: [FrontEnd; 5] = [
        FrontEnd::Http,
        FrontEnd::RocketMq,
        FrontEnd::Mqtt,
        FrontEnd::Amqp,
        FrontEnd::Nats,
    ];

    /// The name of the setting that lets this protocol accept weaker authentication than the Kafka
    /// listeners, if there is one.
    #[must_use]
    pub fn exemption_setting(self) -> Option<&'static str> {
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

/// The weakest authentication that the Kafka listeners accept. The other front ends must not accept
/// less.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthRequirements {
    /// The name of a listener that requires a client certificate. `None` if any listener lets
    /// clients authenticate without one.
    pub mtls_listener: Option<String>,
    /// The name of a listener on which a client certificate alone authenticates a client.
    pub certificate_login_listener: Option<String>,
    /// Whether clients need a token instead of a password: no listener accepts a password, or only
    /// together with a certificate that other listeners do not require.
    pub requires_token: bool,
    /// The name of the listener whose OAuth tokens are accepted. It requires a certificate only if
    /// `certificate` is set.
    pub oauth_listener: Option<String>,
    /// The front ends that may accept weaker authentication.
    pub exempt: Vec<FrontEnd>,
}

impl AuthRequirements {
    /// Derives the authentication that other protocols (front ends) must require, so that none is
    /// weaker than Kafka's. It looks at those Kafka listeners with authentication that the most
    /// clients can reach.
    pub(crate) fn read(
        reader: SettingsReader<'_>,
        listeners: &[ListenerSecurity],
        addresses: &[Listener],
    ) -> AuthRequirements {
        let inter_broker_name = reader
            .text("inter.broker.listener.name")
            .unwrap_or_default();
        // Ranks a listener by how many clients reach it. One on loopback or between brokers counts
        // only if there is no other.
        let exposure = |listener: &ListenerSecurity| {
            let is_local = addresses
                .iter()
                .any(|address| address.name == listener.name && address.is_loopback());
            (
                !is_local,
                !listener.name.eq_ignore_ascii_case(&inter_broker_name),
            )
        };
        let authenticating = || {
            listeners
                .iter()
                .filter(|listener| listener.has_authentication())
        };
        let max_exposure = authenticating().map(exposure).max();
        let most_exposed =
            || authenticating().filter(|listener| Some(exposure(listener)) == max_exposure);
        let with_sasl = || most_exposed().filter(|listener| listener.protocol.has_sasl());
        let needs_certificate = |listener: &&ListenerSecurity| {
            listener.client_auth == ClientAuth::Required || !listener.protocol.has_sasl()
        };
        let all_need_certificate = most_exposed().all(|listener| needs_certificate(&listener));
        let mtls_listener = if all_need_certificate {
            most_exposed().next()
        } else {
            None
        };

        // A client's credentials must satisfy one listener completely. What different listeners
        // accept is not combined.
        let usable = || {
            with_sasl().filter(|listener| mtls_listener.is_some() || !needs_certificate(listener))
        };
        let takes_passwords = usable()
            .flat_map(|listener| &listener.mechanisms)
            .any(|mechanism| *mechanism != Mechanism::OauthBearer);
        let oauth_listener =
            usable().find(|listener| listener.mechanisms.contains(&Mechanism::OauthBearer));
        AuthRequirements {
            mtls_listener: mtls_listener.map(|listener| listener.name.clone()),
            certificate_login_listener: most_exposed()
                .find(|listener| !listener.protocol.has_sasl())
                .map(|listener| listener.name.clone()),
            requires_token: with_sasl().next().is_some() && !takes_passwords,
            oauth_listener: oauth_listener.map(|listener| listener.name.clone()),
            exempt: FrontEnd::ALL
                .into_iter()
                .filter(|front_end| {
                    front_end
                        .exemption_setting()
                        .is_some_and(|key| reader.boolean(key))
                })
                .collect(),
        }
    }
}
