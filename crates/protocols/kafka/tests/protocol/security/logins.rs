//! Logins, their limits and their end, and who counts as a node.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use broker::access::{PolicyChange, ScramHash, Secret, UserId};
use broker::config::{BrokerConfig, FrontEnd, KeyStoreSource, Settings, TlsSettings};
use broker::security::limits::{
    LOGIN_REQUEST_BYTES_MAX, LOGIN_REQUESTS_MAX, LOGIN_WITHIN, STRANGERS_PER_ADDRESS_MAX,
};
use broker::security::{
    CertificateAuthority, ConnectionInfo, SecurityDir, SecurityGuard, dial_with_tls,
};
use env::Env;
use env::clock::timeout;
use wire::ErrorCode;
use wire::messages::*;

use super::PASSWORD;
use crate::node::{Client, Node, batch, fetch_request, produce_request, values};

const FAILED: i16 = ErrorCode::SaslAuthenticationFailed.number();
const WITH_TLS: &str = "listener.security.protocol.map=PLAINTEXT:SASL_SSL";
const WITH_CERTIFICATES: [&str; 2] = [
    "listener.security.protocol.map=PLAINTEXT:SSL",
    "ssl.client.auth=required",
];

impl Client {
    async fn is_served(&mut self) -> bool {
        self.send(0, &DescribeClusterRequest::default()).await;
        self.frame().await.is_some()
    }
}

impl Node {
    async fn connect_from(&self, env: &Env) -> Client {
        let mut client = self.connect().await;
        client.stream = env
            .net
            .run_handshake(client.stream, "localhost:1")
            .await
            .expect("a handshake");
        client
    }

    async fn connect_with_tls(&self, keys: Option<Secret>) -> Client {
        let trust = Some(KeyStoreSource::File(
            SecurityDir::in_data_dir(Path::new("/data")).trusted_cas_file(),
            Secret::default(),
        ));
        let settings = TlsSettings {
            truststore: trust,
            keystore: keys.map(KeyStoreSource::Text),
            ..TlsSettings::default()
        };
        self.connect_from(&dial_with_tls(&self.sim.env(), &settings).expect("keys"))
            .await
    }

    fn authority(&self) -> CertificateAuthority {
        CertificateAuthority::load(
            &self.sim.env(),
            &SecurityDir::in_data_dir(Path::new("/data")),
        )
        .ok()
        .flatten()
        .expect("an authority")
    }

    /// The guard of another node on the same machine.
    async fn other_guard(&self, flags: &[&str]) -> Result<std::sync::Arc<SecurityGuard>, String> {
        let mut settings = Settings::new();
        [&[WITH_TLS, "log.dirs=/other"], flags]
            .concat()
            .iter()
            .for_each(|it| settings.set_flag(it).expect("a setting"));
        let config = BrokerConfig::from_settings(settings).expect("settings");
        SecurityGuard::open(&self.sim.env(), &config)
            .await
            .map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_wrong_password_and_an_unknown_user_look_the_same() {
    let node = Node::secured(&[]).await;
    let mut answers = Vec::new();
    for (user, password) in [("app", "a guess"), ("no\"body\n", PASSWORD)] {
        let mut client = node.connect().await;
        answers.push(client.scram(user, password, false).await);
        client.expect_closed("after a failed login").await;
    }

    assert_eq!((answers[0].error_code, &answers[0]), (FAILED, &answers[1]));
    let log = node.audit_log();
    assert!(
        log.contains("wrong password") && log.contains(r#"User:no\"body\n"#),
        "{log}"
    );
    assert!(!log.contains(PASSWORD) && !log.contains("a guess"), "{log}");
}

#[tokio::test]
async fn failed_logins_are_answered_more_and_more_slowly() {
    let node = Node::secured(&["connection.failed.authentication.delay.ms=1000"]).await;
    tokio::time::pause();
    for (last, seconds) in [(1, 1), (1, 2), (1, 4), (1, 5), (2, 1)] {
        let mut failing = node.broker.guard().log_in_signed(
            "app",
            b"",
            b"",
            ConnectionInfo::new(FrontEnd::RocketMq, [10, 0, 0, last].into()),
        );
        assert!(
            timeout(Duration::from_millis(seconds * 1000 - 50), &mut failing)
                .await
                .is_none(),
            "{seconds} s"
        );
        assert!(
            timeout(Duration::from_millis(100), failing)
                .await
                .is_some_and(|it| it.is_err()),
            "{seconds} s"
        );
    }
}

#[tokio::test]
async fn a_stranger_gets_few_bytes_few_requests_and_little_time() {
    let node = Node::secured(&[]).await;
    let mut client = node.connect().await;
    for _ in 0..LOGIN_REQUESTS_MAX {
        client.call(0, &ApiVersionsRequest::default()).await;
    }

    tokio::time::pause();
    let mut large = node.connect().await;
    large
        .write(&(LOGIN_REQUEST_BYTES_MAX as u32 + 1).to_be_bytes())
        .await;
    let mut silent = node.connect().await;
    // librdkafka gives a login 30 seconds, and a busy client needs them.
    let step = Duration::from_secs(12);
    assert_eq!(
        timeout(step, client.frame()).await,
        Some(None),
        "too many requests"
    );
    assert_eq!(timeout(step, large.frame()).await, Some(None), "too large");
    assert_eq!(
        timeout(step, silent.frame()).await,
        None,
        "there is still time"
    );
    assert_eq!(
        timeout(step, silent.frame()).await,
        None,
        "there is still time after 24 s"
    );
    assert_eq!(
        timeout(LOGIN_WITHIN / 2, silent.frame()).await,
        Some(None),
        "too late"
    );
}

#[tokio::test]
async fn a_login_ends_with_its_time_or_its_user_and_can_be_renewed() {
    let node = Node::secured(&["connections.max.reauth.ms=1000"]).await;
    let mut renewing = node.connect_as("app").await;
    let mut lazy = node.connect_as("app").await;
    let mut climbing = node.connect_as("app").await;
    assert_eq!(
        climbing.scram("admin", PASSWORD, false).await.error_code,
        FAILED
    );
    assert!(!climbing.is_served().await);

    node.sim.clock.advance(Duration::from_secs(1));
    assert_eq!(
        renewing
            .scram("app", PASSWORD, false)
            .await
            .session_lifetime_ms,
        1000
    );
    assert!(renewing.is_served().await && !lazy.is_served().await);

    node.change(
        ScramHash::ALL
            .map(|hash| PolicyChange::SetCredential {
                user: "app".to_owned(),
                hash,
                credential: None,
            })
            .into(),
    )
    .await;
    assert!(!renewing.is_served().await);
}

#[tokio::test]
async fn a_token_logs_in_as_its_owner_until_it_is_ended() {
    let node = Node::secured(&[]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    let token = admin
        .call(2, &CreateDelegationTokenRequest::default())
        .await;
    let password = base64::engine::general_purpose::STANDARD.encode(&token.hmac);
    let mut worker = node.connect().await;
    assert_eq!(
        worker
            .scram(&token.token_id, &password, true)
            .await
            .error_code,
        0
    );
    worker.create("as-admin", 1).await;

    let end = ExpireDelegationTokenRequest {
        hmac: token.hmac,
        expiry_time_period_ms: -1,
    };
    assert_eq!(
        worker.call(2, &end).await.error_code,
        ErrorCode::DelegationTokenRequestNotAllowed.number()
    );
    assert_eq!(
        app.call(2, &end).await.error_code,
        ErrorCode::DelegationTokenOwnerMismatch.number()
    );
    let all = DescribeDelegationTokenRequest { owners: None };
    assert!(app.call(3, &all).await.tokens.is_empty());
    node.set_rules(&["describe-tokens user User:admin"]).await;
    assert!(
        app.call(3, &all).await.tokens[0].hmac.is_empty(),
        "seeing a token is not having it"
    );

    assert_eq!(admin.call(2, &end).await.error_code, 0);
    assert!(!worker.is_served().await);
    assert_eq!(
        node.connect()
            .await
            .scram(&token.token_id, &password, true)
            .await
            .error_code,
        FAILED
    );
}

/// A request can pass its permission check, and reach the controller after the end of its login.
#[tokio::test]
async fn a_request_that_is_overtaken_by_the_end_of_its_login_changes_nothing() {
    let removal = |hash| PolicyChange::SetCredential {
        user: "app".to_owned(),
        hash,
        credential: None,
    };
    let deletion = ScramHash::ALL.map(removal).to_vec();
    let recreation = [
        deletion.clone(),
        PolicyChange::set_password("app", PASSWORD, b"salt"),
    ]
    .concat();
    let disconnection = vec![PolicyChange::EndLogins("app".to_owned(), 1)];

    for ending in [deletion, recreation, disconnection] {
        let node = Node::secured(&[]).await;
        let guard = node.broker.guard();
        let accounts = node.broker.accounts();
        let entrance = ConnectionInfo::new(FrontEnd::Mqtt, [127, 0, 0, 1].into());
        let app = guard.log_in("app", PASSWORD, entrance).await.unwrap();
        let (token, _) = accounts
            .create_token(&app, "User:app".to_owned(), Vec::new(), None)
            .await
            .unwrap();

        let ended = accounts
            .change_policy(&guard.local_node_caller(), ending.clone())
            .await
            .unwrap();
        assert!(ended.iter().all(Result::is_ok), "{ended:?}");
        let before = guard.policy();

        let late = [
            vec![PolicyChange::AddToken(token)],
            PolicyChange::set_password("app", "mine", b"salt"),
        ];
        let results = accounts.change_policy(&app, late.concat()).await.unwrap();
        assert!(
            results.iter().all(Result::is_err),
            "{results:?} after {ending:?}"
        );
        assert_eq!(guard.policy(), before);
        assert!(
            node.audit_log().contains("login has ended"),
            "{}",
            node.audit_log()
        );
    }
}

#[tokio::test]
async fn plain_needs_tls_and_a_well_formed_message() {
    let plain = SaslHandshakeRequest {
        mechanism: "PLAIN".into(),
    };
    let refused = Node::secured(&[])
        .await
        .connect()
        .await
        .call(1, &plain)
        .await;
    assert_eq!(
        refused.error_code,
        ErrorCode::UnsupportedSaslMechanism.number()
    );

    let jaas = r#"listener.name.plaintext.plain.sasl.jaas.config=M required user_old = "a=\"b; " user_none="";"#;
    let node = Node::secured(&[WITH_TLS, jaas]).await;
    for (message, expected) in [
        ("|app|P", 0),
        ("app|app|P", 0),
        ("|old|a=\"b; ", 0),
        ("admin|app|P", FAILED),
        ("|app|P|", FAILED),
        ("app|P", FAILED),
        ("|none|", FAILED),
        ("|old|P", FAILED),
    ] {
        let sent = message.replace('|', "\0").replace('P', PASSWORD);
        assert_eq!(
            node.connect_with_tls(None)
                .await
                .sasl("PLAIN", sent)
                .await
                .error_code,
            expected,
            "{message}"
        );
    }
}

#[tokio::test]
async fn a_certificate_names_the_user_if_it_is_ours_and_valid() {
    let node = Node::secured(&[
        "listener.security.protocol.map=PLAINTEXT:SSL",
        "ssl.client.auth=required",
    ])
    .await;
    let env = node.sim.env();
    let own = node.authority().issue_for_client(&env, "admin", 1).ok();
    let mut admin = node.connect_with_tls(own.clone()).await;
    admin.create("t", 1).await;
    let large = "0123456789".repeat(90_000);
    admin
        .call(9, &produce_request("t", 0, batch(&[&large])))
        .await;
    let fetched = admin.call(12, &fetch_request("t", 0, 0)).await;
    assert!(values(fetched.responses[0].partitions[0].records.as_ref()) == [large]);

    let foreign = CertificateAuthority::create(&env)
        .unwrap()
        .issue_for_client(&env, "admin", 9)
        .ok();
    node.sim.clock.advance(Duration::from_secs(2 * 86_400));
    for (what, keys) in [("none", None), ("foreign", foreign), ("expired", own)] {
        assert!(
            !node.connect_with_tls(keys).await.is_served().await,
            "{what}"
        );
    }
}

fn deletion(node: &Node, user: &str) -> Vec<PolicyChange> {
    let at_ms = node.sim.env().clock.wall_ms();
    vec![PolicyChange::DeleteUser {
        user: user.to_owned(),
        at_ms,
        successor: UserId(1),
    }]
}

#[tokio::test]
async fn a_deletion_closes_the_connection_of_a_certificate() {
    let node = Node::secured(&WITH_CERTIFICATES).await;
    let issue = || {
        node.authority()
            .issue_for_client(&node.sim.env(), "app", 1)
            .ok()
    };
    let old = issue();
    let mut idle = node.connect_with_tls(old.clone()).await;
    assert!(idle.is_served().await);

    node.change(
        [
            deletion(&node, "app"),
            PolicyChange::set_password("app", PASSWORD, b"new"),
        ]
        .concat(),
    )
    .await;
    idle.expect_closed("after the deletion").await;
    assert!(!node.connect_with_tls(old).await.is_served().await);

    node.sim.clock.advance(Duration::from_millis(1));
    assert!(node.connect_with_tls(issue()).await.is_served().await);
}

#[tokio::test]
async fn a_deletion_ends_an_entry_in_the_jaas_settings() {
    let jaas = r#"listener.name.plaintext.plain.sasl.jaas.config=M required user_old="listed";"#;
    let node = Node::secured(&[WITH_TLS, jaas]).await;
    let log_in = async |password: &str| {
        let mut client = node.connect_with_tls(None).await;
        let response = client.sasl("PLAIN", format!("\0old\0{password}")).await;
        (response.error_code == 0).then_some(client)
    };
    let mut idle = log_in("listed").await.expect("a login");

    node.change(deletion(&node, "old")).await;
    idle.expect_closed("after the deletion").await;
    assert!(log_in("listed").await.is_none());

    node.change(PolicyChange::set_password("old", PASSWORD, b"salt"))
        .await;
    assert!(log_in("listed").await.is_none() && log_in(PASSWORD).await.is_some());
}

#[tokio::test]
async fn the_last_administrator_keeps_both_credentials() {
    let node = Node::secured(&[]).await;
    let deletions =
        ScramHash::ALL.map(
            |hash| alter_user_scram_credentials::ScramCredentialDeletion {
                name: "admin".into(),
                mechanism: hash as i8,
            },
        );
    let request = AlterUserScramCredentialsRequest {
        deletions: deletions.into(),
        ..Default::default()
    };

    let before = node.broker.guard().policy();
    let response = node.connect_as("admin").await.call(0, &request).await;
    let message = response.results[0]
        .error_message
        .as_deref()
        .unwrap_or_default();
    assert!(message.contains("last administrator"), "{response:?}");
    assert_eq!(node.broker.guard().policy().users(), before.users());
}

#[tokio::test]
async fn a_token_ends_with_the_authority_of_the_certificate_that_asked_for_it() {
    let node = Node::secured(&WITH_CERTIFICATES).await;
    let (env, guard) = (node.sim.env(), node.broker.guard());
    let folder = SecurityDir::in_data_dir(Path::new("/data"));
    let old = node.authority();
    let new = CertificateAuthority::create(&env).unwrap();
    let put_in_force = |authority: CertificateAuthority| {
        authority.save(&env, &folder).unwrap();
        guard.write_security_dir("localhost:1").unwrap();
    };

    put_in_force(new.with_trust_of(&old));
    let mut ids = Vec::new();
    for authority in [&old, &new] {
        let mut client = node
            .connect_with_tls(authority.issue_for_client(&env, "app", 1).ok())
            .await;
        ids.push(
            client
                .call(3, &CreateDelegationTokenRequest::default())
                .await
                .token_id,
        );
    }
    let policy = guard.policy();
    let valid = || {
        Vec::from_iter(
            ids.iter()
                .map(|id| guard.trusts_token(&policy.tokens()[&**id])),
        )
    };
    assert_eq!(valid(), [true, true]);

    put_in_force(new.without_other_trust());
    assert_eq!(valid(), [false, true]);
}

#[tokio::test]
async fn a_revocation_ends_the_tokens_whose_secrets_the_key_could_know() {
    let node = Node::secured(&[
        "listener.security.protocol.map=PLAINTEXT:SSL",
        "ssl.client.auth=required",
    ])
    .await;
    let guard = node.broker.guard();
    let accounts = node.broker.accounts();
    let operator = guard.local_node_caller();
    let owners = || {
        let policy = guard.policy();
        let mut names: Vec<_> = policy
            .tokens()
            .values()
            .map(|it| it.owner.clone())
            .collect();
        names.sort();
        names
    };

    for (requester, owner) in [
        ("app", "app"),
        ("admin", "app"),
        ("admin", "job"),
        ("admin", "oauth"),
        ("web", "web"),
    ] {
        let keys = node
            .authority()
            .issue_for_client(&node.sim.env(), requester, 1)
            .ok();
        let request = CreateDelegationTokenRequest {
            owner_principal_type: Some("User".into()),
            owner_principal_name: Some(owner.into()),
            ..Default::default()
        };
        assert_eq!(
            node.connect_with_tls(keys)
                .await
                .call(3, &request)
                .await
                .error_code,
            0
        );
    }

    // A refused revocation ends no token.
    let refused = accounts
        .revoke_key(&operator, "no id".to_owned(), "CN=job".to_owned())
        .await;
    assert!(refused.unwrap().is_err());
    assert_eq!(owners().len(), 5);

    // Without a subject, the key's own token tells the principal.
    let policy = guard.policy();
    let token = policy
        .tokens()
        .values()
        .find(|it| it.requester == "User:app")
        .unwrap();
    let key_id = token.key_id().expect("the key that has asked").to_owned();
    accounts
        .revoke_key(&operator, key_id, String::new())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(owners(), ["User:job", "User:oauth", "User:web"]);

    // This key has asked for no token.
    accounts
        .revoke_key(&operator, "0".repeat(32), "CN=job".to_owned())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(owners(), ["User:oauth", "User:web"]);

    let without_password = Some(vec!["User:oauth".to_owned()]);
    assert_eq!(
        accounts
            .revoke_tokens(&operator, without_password)
            .await
            .unwrap(),
        1
    );
    assert_eq!(owners(), ["User:web"]);
    assert_eq!(accounts.revoke_tokens(&operator, None).await.unwrap(), 1);
    assert!(owners().is_empty());

    // The principal's tokens end first, so a failure in between leaves a revocation that is tried
    // again.
    let log = node.audit_log();
    let of_job = policy
        .tokens()
        .values()
        .find(|it| it.owner == "User:job")
        .unwrap();
    let removed_at = log.find(&format!("remove token {}", of_job.id)).unwrap();
    let revoked_at = log
        .find(&format!("revoke the key {}", "0".repeat(32)))
        .unwrap();
    assert!(removed_at < revoked_at, "{log}");
}

#[tokio::test]
async fn a_revocation_goes_on_after_it_has_ended_the_callers_own_login() {
    let node = Node::secured(&[]).await;
    let guard = node.broker.guard();
    let accounts = node.broker.accounts();
    let entrance = ConnectionInfo::new(FrontEnd::Mqtt, [127, 0, 0, 1].into());
    let app = guard.log_in("app", PASSWORD, entrance).await.unwrap();
    let mut admin = node.connect_as("admin").await;
    assert_eq!(
        admin
            .call(2, &CreateDelegationTokenRequest::default())
            .await
            .error_code,
        0
    );

    let disconnection = vec![PolicyChange::EndLogins("app".to_owned(), 1)];
    assert_eq!(
        accounts.change_policy(&app, disconnection).await.unwrap(),
        [Ok(())]
    );

    accounts
        .revoke_key(&app, "0".repeat(32), String::new())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(accounts.revoke_tokens(&app, None).await.unwrap(), 1);
}

#[tokio::test]
async fn only_a_valid_token_makes_a_node() {
    let node = Node::secured(&[WITH_TLS]).await;
    let env = node.sim.env();
    let authority = node.authority();
    let token = |in_ms| {
        format!(
            "cluster.join.token={}",
            authority.join_token(&node.address.to_string(), env.clock.wall_ms() + in_ms)
        )
    };
    let joined = node.other_guard(&[&token(1)]).await.unwrap();
    let response = node
        .connect_from(&joined.inter_broker_env())
        .await
        .call(0, &EnvelopeRequest::default())
        .await;
    assert_eq!(
        response.error_code,
        ErrorCode::UnsupportedVersion.number(),
        "the node has read it"
    );

    let valid = token(1);
    let expired = token(0);
    let seal_at = valid.find('@').unwrap() - 20;
    for wrong in [
        &expired,
        &format!("{}{}", &valid[..seal_at], &expired[seal_at..]),
    ] {
        assert!(
            node.other_guard(&[wrong])
                .await
                .unwrap_err()
                .contains("refuses the token")
        );
    }

    assert!(authority.issue_for_client(&env, "walser-node", 1).is_err());
    let keys = format!(
        "ssl.keystore.key={}",
        authority
            .issue_for_client(&env, "admin", 1)
            .unwrap()
            .expose_text()
    );
    let posing = node
        .other_guard(&[&keys, "ssl.truststore.location=/data/security/ca.pem"])
        .await
        .unwrap();
    assert!(
        !node
            .connect_from(&posing.inter_broker_env())
            .await
            .is_served()
            .await
    );
    assert!(node.audit_log().contains("login_failed"));
}

#[tokio::test]
async fn a_node_renews_its_certificate_before_it_expires() {
    let node = Node::secured(&[WITH_TLS]).await;
    let first = node.broker.guard().certificates();
    node.sim.clock.advance(Duration::from_secs(340 * 86_400));
    let renewed = async {
        while node.broker.guard().certificates() == first {
            env::clock::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), renewed)
        .await
        .expect("a new certificate");
    node.sim.clock.advance(Duration::from_secs(100 * 86_400));
    assert_eq!(
        node.connect_with_tls(None)
            .await
            .scram("app", PASSWORD, false)
            .await
            .error_code,
        0
    );
}

#[tokio::test]
async fn strangers_of_one_address_cannot_take_all_connections() {
    let node = Node::secured(&[]).await;
    let mut known = node.connect_as("app").await;
    assert!(known.is_served().await);
    let count = |_| {
        node.broker
            .guard()
            .track_unauthenticated(node.address.ip())
            .unwrap()
    };
    let mut silent: Vec<_> = (0..STRANGERS_PER_ADDRESS_MAX).map(count).collect();
    let mut late = node.connect().await;
    late.send(0, &ApiVersionsRequest::default()).await;
    late.expect_closed("above the limit").await;
    silent.pop();
    node.connect_as("app").await;
}

#[tokio::test]
async fn only_a_node_of_the_cluster_opens_a_stream() {
    let node = Node::secured(&[
        "listener.security.protocol.map=PLAINTEXT:SSL",
        "ssl.client.auth=required",
    ])
    .await;
    let request_data = [broker::OPEN_STREAM, &[4, 0]].concat().into();
    let hello = EnvelopeRequest {
        request_data,
        ..Default::default()
    };

    let keys = node
        .authority()
        .issue_for_client(&node.sim.env(), "app", 1)
        .ok();
    let response = node.connect_with_tls(keys).await.call(0, &hello).await;
    assert_eq!(
        response.error_code,
        ErrorCode::ClusterAuthorizationFailed.number()
    );

    let mut peer = node
        .connect_from(&node.broker.guard().inter_broker_env())
        .await;
    let response = peer.call(0, &hello).await;
    assert_eq!(
        response.error_code,
        ErrorCode::StaleBrokerEpoch.number(),
        "node 2 is no member"
    );
}
