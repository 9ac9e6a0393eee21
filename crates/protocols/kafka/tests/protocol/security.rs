//! A node with a login: who gets in, what each user may do, and how much.

mod audit;
mod logins;
mod quotas;
mod shares;
mod stamps;
mod table;
mod visibility;

use std::net::Ipv4Addr;
use std::path::Path;

use broker::access::scram::ScramClientFirst;
use broker::access::{Acl, Action, PolicyChange, Resource, ResourceKind, ScramHash};
use wire::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};

use crate::node::{Client, Node};

const PASSWORD: &str = "open sesame";

/// `read topic x` allows the user `app` that; `-alter cluster` denies it.
fn rule(text: &str) -> Acl {
    let words: Vec<_> = text.trim_start_matches('-').split(' ').collect();
    Acl {
        kind: ResourceKind::named(words[1]).expect("a kind"),
        name: (*words.get(2).unwrap_or(&Resource::CLUSTER.name)).to_owned(),
        is_prefix: false,
        principal: "User:app".to_owned(),
        host: "*".to_owned(),
        action: Action::named(words[0]).expect("an action"),
        allows: !text.starts_with('-'),
    }
}

impl Node {
    /// A node with the super user `admin`, and the user `app` without any rule.
    async fn secured(flags: &[&str]) -> Node {
        let ours = [
            "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT",
            "delegation.token.secret.key=key",
            "connection.failed.authentication.delay.ms=0",
        ];
        let node = Node::with(&[&ours, flags].concat()).await;
        node.change(
            ["admin", "app"]
                .map(|user| PolicyChange::set_password(user, PASSWORD, user))
                .concat(),
        )
        .await;
        node
    }

    async fn change(&self, changes: Vec<PolicyChange>) {
        let caller = self.broker.guard().anonymous(Ipv4Addr::LOCALHOST.into());
        let results = self
            .broker
            .accounts()
            .change_policy(&caller, changes)
            .await
            .expect("a quorum");
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }

    /// Replaces all rules.
    async fn set_rules(&self, rules: &[&str]) {
        let policy = self.broker.guard().policy();
        let removals = policy.acls().iter().cloned().map(PolicyChange::RemoveAcl);
        self.change(
            removals
                .chain(rules.iter().map(|text| PolicyChange::AddAcl(rule(text))))
                .collect(),
        )
        .await;
    }

    async fn connect_as(&self, user: &str) -> Client {
        let mut client = self.connect().await;
        assert_eq!(
            client.scram(user, PASSWORD, false).await.error_code,
            0,
            "{user} logs in"
        );
        client
    }

    fn audit_log(&self) -> String {
        self.broker.guard().close();
        let bytes = self
            .broker
            .env()
            .disk
            .read(Path::new("/data/security/audit.log"), u64::MAX);
        String::from_utf8(bytes.expect("an audit log")).expect("text")
    }
}

impl Client {
    /// Chooses a mechanism, and sends its first message.
    async fn sasl(&mut self, mechanism: &str, message: String) -> SaslAuthenticateResponse {
        assert_eq!(
            self.call(
                1,
                &SaslHandshakeRequest {
                    mechanism: mechanism.into()
                }
            )
            .await
            .error_code,
            0
        );
        self.call(
            2,
            &SaslAuthenticateRequest {
                auth_bytes: message.into(),
            },
        )
        .await
    }

    async fn scram(
        &mut self,
        user: &str,
        password: &str,
        is_token: bool,
    ) -> SaslAuthenticateResponse {
        let hello = ScramClientFirst::new(user, is_token, "nonce");
        let challenge = self.sasl("SCRAM-SHA-256", hello.message()).await.auth_bytes;
        let proof = hello.client_final(
            ScramHash::Sha256,
            password.as_bytes(),
            &String::from_utf8_lossy(&challenge),
        );
        self.call(
            2,
            &SaslAuthenticateRequest {
                auth_bytes: proof.expect("a challenge").message.into(),
            },
        )
        .await
    }
}
