//! No setting that protects something is accepted in silence, and no front end asks for less than
//! Kafka's.

use super::*;

#[test]
fn what_protects_and_is_not_done_stops_the_start() {
    for line in [
        "sasl.oauthbearer.jwt.validator.class=com.example.Check",
        "listener.name.a.oauthbearer.sasl.oauthbearer.jwt.validator.class=com.example.Check",
        "listener.name.a.plain.sasl.server.callback.handler.class=com.example.Ldap\n\
         listener.name.a.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.Own",
        "principal.builder.class=com.example.ByAddress",
        "ssl.engine.factory.class=com.example.Pins",
        "ssl.trustmanager.algorithm=Spiffe",
        "ssl.provider=BCJSSE",
        "security.providers=com.example.Fips",
        "listener.name.a.max.connection.creation.rate=5",
        "confluent.authorizer.access.rule.providers=CONFLUENT",
        "confluent.value.schema.validation=true",
        "offsets.topic.replication.factor=5",
        "quota.producer.default=1000",
        "sasl.server.max.receive.size=1024",
    ] {
        assert!(
            complaints(line).contains(" asks for "),
            "{line}: {}",
            complaints(line)
        );
    }
    let harmless = "ssl.trustmanager.algorithm=PKIX\nssl.protocol=TLSv1.3\nconfluent.value.schema.validation=false\n\
                    confluent.support.metrics.enable=true\noffsets.topic.replication.factor=3";
    assert_eq!(complaints(harmless), "");
}

const OAUTH: &str = "super.users=User:root\nsasl.oauthbearer.jwks.endpoint.url=file:k\n";

#[test]
fn tokens_need_an_issuer_and_an_audience() {
    let with = |more: &str| complaints(&format!("listeners=SASL_SSL://a:1\n{OAUTH}{more}"));
    for (claim, other) in [("issuer", "audience"), ("audience", "issuer")] {
        let known = format!("sasl.oauthbearer.expected.{other}=x\n");
        assert!(with(&known).contains(&format!("set sasl.oauthbearer.expected.{claim}, or")));
        assert_eq!(
            with(&format!(
                "{known}sasl.oauthbearer.allow.unverified.{claim}=true"
            )),
            ""
        );
    }
}

#[test]
fn front_ends_demand_what_the_weakest_public_listener_does() {
    let tokens = format!(
        "listeners=SASL_SSL://a:1\nsasl.enabled.mechanisms=OAUTHBEARER\n{OAUTH}\
         sasl.oauthbearer.expected.issuer=i\nsasl.oauthbearer.expected.audience=a"
    );
    let mixed = format!(
        "{tokens}\nlisteners=SASL_SSL://a:1,B://a:2\nlistener.security.protocol.map=SASL_SSL:SASL_SSL,B:SASL_SSL\n\
         listener.name.b.sasl.enabled.mechanisms=SCRAM-SHA-512\nlistener.name.b.ssl.client.auth=required"
    );
    for (file, certificate, token) in [
        ("listeners=SASL_SSL://a:1", None, false),
        (
            "listeners=SASL_SSL://a:1\nlistener.name.sasl_ssl.ssl.client.auth=required",
            Some("SASL_SSL"),
            false,
        ),
        (
            "listeners=SSL://a:1\nssl.client.auth=required",
            Some("SSL"),
            false,
        ),
        (
            "listeners=SSL://a:1,SASL_SSL://a:2\nssl.client.auth=required",
            None,
            false,
        ),
        (
            "listeners=SSL://a:1,SASL_SSL://127.0.0.1:2\nssl.client.auth=required",
            Some("SSL"),
            false,
        ),
        (
            "listeners=SSL://a:1,SASL_SSL://a:2\nssl.client.auth=required\ninter.broker.listener.name=SASL_SSL",
            Some("SSL"),
            false,
        ),
        (
            "listeners=SSL://a:1,SASL_SSL://127.0.0.1:2\nssl.client.auth=required\ninter.broker.listener.name=SSL",
            Some("SSL"),
            false,
        ),
        (&tokens, None, true),
        (&mixed, None, true),
    ] {
        let mut settings = Settings::new();
        assert_eq!(settings.add_file("file", Format::Properties, file), []);
        let demands = BrokerConfig::from_settings(settings)
            .unwrap()
            .security
            .auth_requirements;
        assert_eq!(
            (demands.mtls_listener.as_deref(), demands.requires_token),
            (certificate, token),
            "{file}"
        );
        assert_eq!(
            demands.oauth_listener.as_deref(),
            token.then_some("SASL_SSL"),
            "{file}"
        );
    }
}
