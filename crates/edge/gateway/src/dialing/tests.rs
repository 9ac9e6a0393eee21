//! Files as Java's and librdkafka's users write them.

use super::*;

fn parse(text: &str) -> Result<ClientFile, ClientSettingsError> {
    let variable = |name: &str| (name == "PASSWORD").then(|| "secret".to_owned());
    ClientFile::parse(
        &Env::system(),
        "client.properties".to_owned(),
        text.as_bytes(),
        &variable,
    )
}

/// The login in words, or the error.
fn outcome(lines: &str) -> String {
    let resolved = parse(&format!("security.protocol=sasl_plaintext\n{lines}")).and_then(|file| {
        resolve_connection_settings(&Env::system(), &file, ClientOverrides::default())
    });
    match resolved {
        Ok((_, login)) => {
            let login = login.unwrap();
            let secret = if login.token_source.is_some() {
                "issued"
            } else {
                login.password.expose_text()
            };
            format!(
                "{} {} {secret} {:?}",
                login.mechanism.name(),
                login.user,
                login.extensions
            )
        }
        Err(error) => format!("{error:?}"),
    }
}

#[test]
fn each_client_s_keys_give_the_same_login() {
    for lines in [
        "sasl.mechanism=PLAIN\nsasl.jaas.config=a.Module required username='ada' password=\"secret\";",
        "sasl.mechanisms=PLAIN\nsasl.username=ada\nsasl.password=secret\nssl.ca.location=probe",
        "sasl.mechanism=PLAIN\nsasl.username=ada\nsasl.password=${env:PASSWORD}\ngroup.id=${env:UNSET}",
        "config.providers=own\nconfig.providers.own.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
         sasl.mechanism=PLAIN\nsasl.jaas.config=a.Module required username=ada password=\"${own:PASSWORD}\";",
        "sasl.mechanism=PLAIN\nsasl.username=ada\nsasl.password=secret\nssl.truststore.type=PEM\nssl.crl.location=\n\
         sasl.kerberos.service.name=kafka\nenable.ssl.certificate.verification=true\nbearer.auth.scope=unused",
    ] {
        assert_eq!(outcome(lines), "PLAIN ada secret []", "{lines}");
    }
}

#[test]
fn each_client_s_keys_give_the_same_token_endpoint() {
    for lines in [
        "sasl.oauthbearer.token.endpoint.url=http://issuer/token\n\
         sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n\
         sasl.jaas.config=a.Module required clientId='ada' clientSecret='secret' extension_pool='7';",
        "sasl.oauthbearer.method=oidc\nsasl.oauthbearer.token.endpoint.url=http://issuer/token\n\
         sasl.oauthbearer.client.id=ada\nsasl.oauthbearer.client.secret=secret\nsasl.oauthbearer.extensions=pool=7",
        "sasl.jaas.config=a.Module required oauth.token.endpoint.uri=\"http://issuer/token\" \
         oauth.client.id=ada oauth.client.secret=secret oauth.sasl.extension.pool=7;",
    ] {
        let found = outcome(&format!("sasl.mechanism=OAUTHBEARER\n{lines}"));
        assert_eq!(
            found, r#"OAUTHBEARER ada issued [("pool", "7")]"#,
            "{lines}"
        );
    }
}

#[test]
fn an_error_names_its_key_and_no_secret() {
    for (lines, part) in [
        ("sasl.mechansim=PLAIN", "the key sasl.mechansim"),
        ("ssl.crl.location=revoked.pem", "the key ssl.crl.location"),
        ("sasl.mechanism=GSSAPI", "is for Kerberos"),
        (
            "sasl.kerberos.service.name=kafka\nsasl.kerberos.keytab=ada.keytab",
            "is for Kerberos",
        ),
        (
            "sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true;",
            "is for Kerberos",
        ),
        (
            "sasl.mechanism=PLAIN\\\nssl.key.password=secret",
            "the value of sasl.mechanism",
        ),
        (
            "sasl.mechanism=PLAIN\nsasl.mechanisms=OAUTHBEARER",
            "sasl.mechanisms contradicts",
        ),
        (
            "enable.ssl.certificate.verification=false",
            "verification=false is not",
        ),
        (
            "sasl.login.callback.handler.class=com.example.Vault",
            "com.example.Vault",
        ),
        (
            "bootstrap.servers=a:1\\\nssl.key.password=secret",
            "ends with a backslash",
        ),
        (
            "ssl.truststore.location=ca.pem\\\nssl.key.password: secret",
            "ends with a backslash",
        ),
        (
            "ssl.truststore.location=ca.pem\\\nssl.key.password\tsecret",
            "ends with a backslash",
        ),
        (
            "sasl.password=secret${env:UNSET}",
            "sasl.password needs the variable UNSET",
        ),
        (
            "config.providers.vault.class=Vault\nsasl.password=${vault:a}",
            "provider 'vault'",
        ),
        (
            "sasl.mechanism=OAUTHBEARER",
            "needs sasl.oauthbearer.token.endpoint.url",
        ),
    ] {
        let found = outcome(lines);
        assert!(
            found.contains(part) && !found.contains("secret"),
            "{lines}: {found}"
        );
    }
}

#[test]
fn a_backslash_means_what_it_means_to_the_client_of_the_file() {
    for password in [r"k7\Qx\n", r"\u", r"end\"] {
        let file = parse(&format!("sasl.password={password}\nsasl.username=ada")).unwrap();
        assert_eq!(
            [file.get("sasl.password"), file.get("sasl.username")],
            [Some(password), Some("ada")]
        );
    }
    assert_eq!(
        parse(r"ssl.key.password=a\\b\:")
            .unwrap()
            .get("ssl.key.password"),
        Some(r"a\b:")
    );
}

#[test]
fn text_that_only_looks_like_a_reference_stays() {
    for password in ["${", "a${b}c", "${vault:a}", "$${env}"] {
        let file = parse(&format!("sasl.password={password}")).unwrap();
        assert_eq!(file.get("sasl.password"), Some(password));
    }
}

#[test]
fn a_registry_has_its_own_login_or_the_broker_s() {
    let registry = |lines: &str| {
        let file = parse(&format!("schema.registry.url=https://a,https://b\n{lines}")).unwrap();
        file.registry(&Env::system()).map(Option::unwrap)
    };
    for lines in [
        "basic.auth.user.info=ada:a:b",
        "schema.registry.basic.auth.credentials.source=USER_INFO\nschema.registry.basic.auth.user.info=ada:a:b",
        "basic.auth.credentials.source=SASL_INHERIT\nsasl.username=ada\nsasl.password=a:b",
    ] {
        let found = registry(lines).unwrap();
        assert_eq!(
            (&*found.url, found.user.as_deref()),
            ("https://a", Some("ada")),
            "{lines}"
        );
        assert_eq!(found.password, Some(Secret::new("a:b")), "{lines}");
    }

    let refusal = format!("{:?}", registry("bearer.auth.client.id=ada").unwrap_err());
    assert!(
        refusal.contains("the key bearer.auth.client.id"),
        "{refusal}"
    );
}

#[test]
fn a_given_user_wins_over_the_file_s_token_endpoint() {
    let file = parse(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:token",
    );
    let given = ClientOverrides {
        user: Some("ada"),
        password: Some(Secret::new("own")),
        ..ClientOverrides::default()
    };
    let login = resolve_connection_settings(&Env::system(), &file.unwrap(), given)
        .unwrap()
        .1
        .unwrap();
    assert_eq!(
        (login.password, login.token_source.is_none()),
        (Secret::new("own"), true)
    );
}

#[test]
fn no_mix_of_separators_panics() {
    let parts = [
        "${", "}", ":", "env", "PASSWORD", "é", "\\", "\n", "=", "\"", " ",
    ];
    for mut seed in 0..50_000_usize {
        let mut lines = "sasl.jaas.config=".to_owned();
        while seed > 0 {
            lines += parts[seed % parts.len()];
            seed /= parts.len();
        }
        assert!(!outcome(&lines).contains("secret"), "{lines}");
    }
}

#[test]
fn a_protocol_under_a_wrong_key_gives_no_plaintext() {
    let resolved = |text: &str| {
        resolve_connection_settings(
            &Env::system(),
            &parse(text).unwrap(),
            ClientOverrides::default(),
        )
        .map(drop)
    };

    for key in [
        "securty.protocol",
        "SECURITY_PROTOCOL",
        "spring.kafka.security.protocol",
    ] {
        let error = resolved(&format!("{key}=SASL_SSL\nsasl.username=ada")).unwrap_err();
        assert!(format!("{error:?}").contains(key), "{error:?}");
    }
    assert!(resolved("security.inter.broker.protocol=SSL\nssl.protocol=SSL").is_ok());
}
