//! What the Kafka listeners demand of a client, so that no other front end asks for less.

use access::scram::Mechanism;

use super::broker::Reader;
use super::listener::Listener;
use super::security::{ClientAuth, ListenerSecurity};

/// A front end beside Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrontEnd {
    /// The HTTP API and the console.
    Http,
    /// RocketMQ's gRPC.
    RocketMq,
}

impl FrontEnd {
    const ALL: [FrontEnd; 2] = [FrontEnd::Http, FrontEnd::RocketMq];

    /// The setting that frees it from the [`Demands`].
    #[must_use]
    pub fn exemption(self) -> &'static str {
        match self {
            FrontEnd::Http => "http.allow.weaker.login",
            FrontEnd::RocketMq => "rocketmq.allow.weaker.login",
        }
    }
}

/// The least that a Kafka client has to show when it logs in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    /// A listener that demands a client certificate, unless another one lets clients log in without.
    pub certificate: Option<String>,
    /// Whether all listeners with SASL take only tokens.
    pub token: bool,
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
            (!listener.name.eq_ignore_ascii_case(&for_nodes), !is_local)
        };
        let with_login = || listeners.iter().filter(|it| it.has_login());
        let widest = with_login().map(reach).max();
        let public = || with_login().filter(|it| Some(reach(it)) == widest);
        let with_sasl = || public().filter(|it| it.protocol.has_sasl());
        let needs_certificate = |it: &&ListenerSecurity| {
            it.client_auth == ClientAuth::Required || !it.protocol.has_sasl()
        };
        let mut mechanisms = with_sasl().flat_map(|it| &it.mechanisms).peekable();
        Demands {
            certificate: public()
                .next()
                .filter(|_| public().all(|it| needs_certificate(&it)))
                .map(|it| it.name.clone()),
            token: mechanisms.peek().is_some()
                && mechanisms.all(|it| *it == Mechanism::OauthBearer),
            exempt: FrontEnd::ALL.into_iter().filter(|it| read.boolean(it.exemption())).collect(),
        }
    }
}
