//! How a bus treats what a broker may say: TLS, logins, refusals and other nodes. The tests play
//! the server.

use env::Net;
use env::net::Listener;
use tokio::io::BufReader;
use walser_services::{Bus, Error, Options};

use crate::support::Raw;

struct Node {
    listener: Listener,
    address: String,
}

impl Node {
    async fn start() -> Node {
        let listener = Net::system()
            .listen(([127, 0, 0, 1], 0).into())
            .await
            .unwrap();
        Node {
            address: listener.local_address().unwrap().to_string(),
            listener,
        }
    }

    /// Accepts a client, with these further fields in the greeting.
    async fn greet(&mut self, fields: &str) -> Raw {
        let mut client = Raw(BufReader::new(self.listener.accept().await.unwrap().0));
        client
            .send(&format!(
                "INFO {{{fields}\"headers\":true,\"max_payload\":1000}}\n"
            ))
            .await;
        client
    }

    /// Accepts a client, and answers it up to the subscription of its inbox.
    async fn admit(&mut self, fields: &str) -> Raw {
        let mut client = self.greet(fields).await;
        client.expect("CONNECT").await;
        answer_ping(&mut client, "").await;
        client.expect("SUB _INBOX.").await;
        client
    }

    async fn open_bus(&mut self, fields: &str) -> (Bus, Raw) {
        let address = self.address.clone();
        let (bus, client) = tokio::join!(Bus::connect(&address), async {
            let mut client = self.admit(fields).await;
            answer_ping(&mut client, "").await;
            client
        });
        (bus.unwrap(), client)
    }
}

/// Skips to the next ping, and sends some lines before the pong.
async fn answer_ping(client: &mut Raw, before: &str) {
    while client.line().await != "PING" {}
    client.send(&format!("{before}PONG\n")).await;
}

#[tokio::test]
async fn a_password_is_not_sent_without_the_tls_that_one_side_asks_for() {
    let login = || Options::default().user("ada", "secret");
    let cases = [
        (login(), "\"tls_required\":true,", "requires TLS"),
        #[cfg(feature = "tls")]
        (login().tls(None), "", "does not offer TLS"),
    ];
    for (options, fields, words) in cases {
        let mut node = Node::start().await;
        let address = node.address.clone();
        let (opened, mut client) = tokio::join!(options.connect(&address), node.greet(fields));
        assert!(
            opened
                .as_ref()
                .is_err_and(|it| it.to_string().contains(words)),
            "{opened:?}"
        );
        assert_eq!(client.line().await, "", "the client has sent something");
    }
}

#[tokio::test]
async fn a_refused_login_says_why() {
    let mut node = Node::start().await;
    let address = node.address.clone();
    let options = Options::default().user("ada", "secret").token("bearer");
    assert!(!format!("{options:?}").contains("secret"));

    let (opened, ()) = tokio::join!(options.connect(&address), async {
        let mut client = node.greet("").await;
        let login = client.expect("CONNECT").await;
        assert!(
            login.contains(r#""user":"ada","pass":"secret","auth_token":"bearer""#),
            "{login}"
        );
        answer_ping(&mut client, "-ERR 'Authorization Violation'\n").await;
    });
    let reason = "Authorization Violation".to_owned();
    assert_eq!(opened.unwrap_err(), Error::Open { address, reason });
}

#[tokio::test]
async fn a_refusal_reaches_the_operation_that_caused_it() {
    let (bus, mut client) = Node::start().await.open_bus("").await;
    let denial = |what: &str| format!("-ERR 'Permissions Violation for {what} to \"a\"'\n");
    let reading = denial("Subscription");
    let writing = denial("Publish");

    let (refused, ()) = tokio::join!(bus.subscribe::<()>("a"), answer_ping(&mut client, &reading));
    assert!(
        matches!(refused, Err(Error::Denied(_))),
        "a subscription: {refused:?}"
    );

    bus.publish("a", &()).await.unwrap();
    let (refused, ()) = tokio::join!(bus.flush(), answer_ping(&mut client, &writing));
    assert!(
        matches!(refused, Err(Error::Denied(_))),
        "a message: {refused:?}"
    );

    let (refused, ()) = tokio::join!(bus.request::<()>("a", &()), async {
        client.expect("HPUB a").await;
        client.send(&writing).await;
    });
    assert!(
        matches!(refused, Err(Error::Denied(_))),
        "a request: {refused:?}"
    );

    let (allowed, ()) = tokio::join!(bus.subscribe::<()>("a"), answer_ping(&mut client, ""));
    client.send(&reading).await;
    let revoked = allowed.unwrap().next().await;
    assert!(
        matches!(revoked, Err(Error::Denied(_))),
        "a later refusal: {revoked:?}"
    );
}

#[tokio::test]
async fn a_bus_moves_to_a_node_that_it_has_discovered() {
    let mut first = Node::start().await;
    let mut second = Node::start().await;
    let others = format!("\"connect_urls\":[\"{}\"],", second.address);
    let (bus, mut client) = first.open_bus(&others).await;
    let subscribing = bus.subscribe_in_group::<u8>("jobs", "pullers");
    let (jobs, ()) = tokio::join!(subscribing, answer_ping(&mut client, ""));

    // The listener stays, so that no other test gets its port. It hangs up on everybody.
    tokio::spawn(async move { while first.listener.accept().await.is_ok() {} });
    drop(client);
    let mut client = second.admit("").await;
    let line = client.expect("SUB jobs pullers").await;
    client
        .send(&format!(
            "MSG jobs {} 1\n7\n",
            line.rsplit(' ').next().unwrap()
        ))
        .await;
    assert_eq!(jobs.unwrap().next().await.unwrap().value, 7);
}
