//! Files written for Kafka start a broker, and what would be missed is refused.

use std::path::Path;

use super::*;

/// What Kafka's KRaft file sets since 3.0, without its comments.
const KRAFT: &str = "
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
";

/// What Kafka's file set in the time of ZooKeeper, without its comments.
const ZOOKEEPER: &str = "
broker.id=0
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kafka-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.retention.check.interval.ms=300000
zookeeper.connect=localhost:2181
zookeeper.connection.timeout.ms=18000
group.initial.rebalance.delay.ms=0
";

fn read(file: &str) -> BrokerConfig {
    let mut settings = Settings::new();
    let errors = settings.add_file("server.properties", Format::Properties, file);
    assert_eq!(errors, []);
    BrokerConfig::from_settings(settings).unwrap_or_else(|errors| panic!("{errors:?}"))
}

#[test]
fn a_stock_file_starts_a_broker_for_this_machine() {
    let bootstrap = KRAFT.replace(
        "controller.quorum.voters=1@",
        "controller.quorum.bootstrap.servers=",
    );
    for file in [KRAFT, &bootstrap] {
        let config = read(file);
        let shown = |all: &[Listener]| all.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(shown(&config.listeners), ["PLAINTEXT://127.0.0.1:9092"]);
        assert_eq!(
            shown(&config.advertised_listeners),
            ["PLAINTEXT://localhost:9092"]
        );
        assert_eq!(
            shown(&config.loopback_only_listeners),
            ["PLAINTEXT://:9092"]
        );
        assert_eq!(config.log_dirs, [Path::new("/tmp/kraft-combined-logs")]);
        assert_eq!((config.node_id, config.num_network_threads), (1, Some(3)));

        let without_effect: Vec<&str> = config.settings().without_effect().collect();
        assert_eq!(
            without_effect,
            [
                "num.recovery.threads.per.data.dir",
                "offsets.topic.replication.factor",
                "share.coordinator.state.topic.replication.factor",
                "socket.receive.buffer.bytes",
                "socket.send.buffer.bytes",
                "transaction.state.log.replication.factor",
            ]
        );
    }

    let open = read(&format!("{KRAFT}allow.insecure.listeners=true\n"));
    assert!(open.listeners[0].is_wildcard() && open.loopback_only_listeners.is_empty());
}

#[test]
fn a_file_from_the_time_of_zookeeper_does_too() {
    let config = read(ZOOKEEPER);
    assert_eq!(config.node_id, 0);
    assert!(config.listeners[0].is_loopback());
    assert_eq!(
        read("broker.id=-1\n").node_id,
        1,
        "an id that Kafka would choose"
    );
    assert_eq!(read("broker.id=3\nnode.id=3\n").node_id, 3);
}

#[test]
fn listeners_are_told_apart_by_name() {
    let config = read(
        "listeners=INSIDE://127.0.0.1:29092,Outside://localhost:0,CONTROLLER://kafka:29093\n\
         advertised.listeners=INSIDE://broker:29092,OUTSIDE://example.org:9092\n\
         controller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=INSIDE:PLAINTEXT,OUTSIDE:plaintext,CONTROLLER:SSL\n",
    );
    let hosts: Vec<_> = config
        .advertised_listeners
        .iter()
        .map(Listener::host_and_port)
        .collect();
    assert_eq!(hosts, ["broker:29092", "example.org:9092"]);
    assert_eq!(config.listeners.len(), 2);
}

#[test]
fn what_would_be_missed_is_refused() {
    for (file, complaint) in [
        (
            "authorizer.class.name=com.example.Own\n",
            "authorizer.class.name=com.example.Own asks for a class of your own, which Walser cannot run; \
             leave the setting out",
        ),
        (
            "sasl.enabled.mechanisms=PLAIN\nlisteners=SASL_PLAINTEXT://:1\n",
            "PLAIN would send passwords without encryption; use SASL_SSL, or SCRAM",
        ),
        (
            "listener.name.ssl.ssl.client.auth=required\nlisteners=SSL://a:1\nssl.keystore.location=k\n",
            "SSL://a:1 asks for client certificates and trusts no CA; set ssl.truststore.location",
        ),
        (
            "listeners=SASL_SSL://a:1\nsasl.oauthbearer.jwks.endpoint.url=file:k\n\
             sasl.oauthbearer.expected.issuer=i\nsasl.oauthbearer.allow.unverified.audience=true\n",
            "another system names the users of SASL_SSL://a:1, and its 'admin' would be a super user; \
             set super.users",
        ),
        (
            "delegation.token.master.key=secret\n",
            "delegation.token.master.key=(hidden) asks for delegation tokens by a name that Kafka 4.0 \
             removed; set delegation.token.secret.key",
        ),
        (
            "process.roles=broker\n",
            "process.roles=broker asks for controllers of their own, which Walser does not have; set \
             process.roles=broker,controller, or leave the setting out",
        ),
        (
            "controller.quorum.voters=1@a:9093,2@b:9093\n",
            "controller.quorum.voters=1@a:9093,2@b:9093 asks for controllers of their own, which Walser does not \
             have; leave the setting out; start the first broker alone, and the others with cluster.join",
        ),
        (
            "port=9093\n",
            "port=9093 asks for an address in the form that Kafka 3.0 removed; set \
             listeners=PLAINTEXT://HOST:PORT",
        ),
        (
            "listeners=INSIDE://:9092\n",
            "nothing says which protocol INSIDE://:9092 speaks; call it PLAINTEXT, or add INSIDE:PLAINTEXT to \
             listener.security.protocol.map",
        ),
        (
            "listeners=CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n",
            "all listeners are for controllers, which leaves none for clients; add PLAINTEXT://HOST:PORT to \
             listeners",
        ),
        (
            "listeners=PLAINTEXT://localhost:1,A://localhost:1\nlistener.security.protocol.map=A:PLAINTEXT,PLAINTEXT:PLAINTEXT\n",
            "A://localhost:1 has the address of another listener; give each a port of its own",
        ),
        (
            "advertised.listeners=SSL://a:9093\n",
            "SSL://a:9093 is advertised, and listeners has no SSL; add SSL://HOST:PORT to listeners",
        ),
        (
            "broker.id=1\nnode.id=2\n",
            "broker.id=1 is not node.id=2; leave out broker.id, the older name of the same setting",
        ),
    ] {
        assert_eq!(
            complaints(file),
            format!("server.properties:1: {complaint}\n"),
            "for {file}"
        );
    }
    // These settings are accepted with values that ask for nothing.
    read("authorizer.class.name=\nssl.client.auth=none\nremote.log.storage.system.enable=false\n");
}

#[test]
fn files_are_read_however_they_were_saved() {
    let text = "node.id=7\nbroker.rack=k\u{f6}ln\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(bytes)
            .collect()
    };
    let check = |format: Format, content: Vec<u8>, how: &str| {
        let mut settings = Settings::new();
        assert_eq!(settings.add_file("f", format, content), [], "{how}");
        let config = BrokerConfig::from_settings(settings).unwrap();
        assert_eq!(
            (config.node_id, config.broker_rack.as_deref()),
            (7, Some("k\u{f6}ln")),
            "{how}"
        );
    };

    let properties = [
        (text.as_bytes().to_vec(), "UTF-8"),
        (
            format!("\u{feff}{text}").into_bytes(),
            "with a byte-order mark",
        ),
        (utf16(u16::to_le_bytes), "UTF-16, little-endian"),
        (utf16(u16::to_be_bytes), "UTF-16, big-endian"),
        (
            b"node.id=7\nbroker.rack=k\xf6ln".to_vec(),
            "Latin-1, as Java reads it",
        ),
        (text.replace('\n', "\r\n").into_bytes(), "CRLF"),
        (text.replace('\n', "\r").into_bytes(), "CR"),
        (
            text.replace('\n', " \t\n\n\n").into_bytes(),
            "blanks at the end",
        ),
        (text.replace('=', ": ").into_bytes(), "colons"),
        (
            text.replace("=7", "=\\\r\n   7").into_bytes(),
            "a continued line",
        ),
    ];

    for (content, how) in properties {
        check(Format::Properties, content, how);
    }

    let toml = "node.id = 7 \r\nbroker.rack = 'k\u{f6}ln'\t\r\n\r\n";
    check(Format::Toml, toml.as_bytes().to_vec(), "TOML with CRLF");
    check(
        Format::Toml,
        format!("\u{feff}{toml}").into_bytes(),
        "TOML with a byte-order mark",
    );
    let complaint = |format: Format, content: &[u8]| {
        let errors = Settings::new().add_file("f", format, content);
        errors.first().map(ToString::to_string).unwrap_or_default()
    };
    assert_eq!(
        complaint(Format::Toml, b"node.id=1\nbroker.rack='k\xf6ln'"),
        "f:2: this line is not UTF-8 text; save the file as such"
    );
    assert_eq!(
        complaint(Format::Properties, b"# \xc3\xb6\nbroker.rack=k\xf6ln"),
        "f:2: this line is not UTF-8 text; save the file as such",
        "either reading would spoil one of the two"
    );
    assert_eq!(
        complaint(Format::Properties, b"n\0o\0d\0e\0"),
        "f:1: the file has zero bytes: it is UTF-16 without a byte-order mark, or no text; save it as UTF-8"
    );
    assert_eq!(
        complaint(Format::Properties, b"\xff\xfen\0o"),
        "f:1: the file begins as UTF-16 and is damaged; save it as UTF-8"
    );

    let mut settings = Settings::new();
    assert_eq!(
        settings.add_file("f", Format::Properties, "broker.rack=\\uD83D\\uDE00"),
        []
    );
    assert_eq!(settings.explicit("broker.rack")[0].value, "\u{1f600}");
}

#[test]
fn the_port_alone_can_be_changed() {
    let with_port = |file: &str| {
        let mut settings = Settings::new();
        assert_eq!(settings.add_file("f", Format::Properties, file), []);
        settings
            .set_port(5, "--port")
            .map_err(|error| error.to_string())?;
        let config = BrokerConfig::from_settings(settings).unwrap();
        let shown = |listener: &Listener| listener.to_string();
        Ok((
            shown(&config.listeners[0]),
            shown(&config.advertised_listeners[0]),
        ))
    };

    let both = |listener: &str, advertised: &str| Ok((listener.to_owned(), advertised.to_owned()));
    assert_eq!(
        with_port(""),
        both("PLAINTEXT://127.0.0.1:5", "PLAINTEXT://127.0.0.1:5")
    );
    assert_eq!(
        with_port(KRAFT),
        both("PLAINTEXT://127.0.0.1:5", "PLAINTEXT://localhost:5")
    );
    assert_eq!(
        with_port(
            "allow.insecure.listeners=true\nlisteners=PLAINTEXT://:1\nadvertised.listeners=PLAINTEXT://a:2"
        ),
        both("PLAINTEXT://:5", "PLAINTEXT://a:2"),
        "another port leads here from outside"
    );

    let several = "listeners=A://localhost:1,B://localhost:2\nlistener.security.protocol.map=A:PLAINTEXT,B:PLAINTEXT";
    assert_eq!(
        with_port(several),
        Err(
            "--port: a port alone needs exactly one listener for clients; set \
             listeners=NAME://HOST:PORT,..."
                .to_owned()
        )
    );
}
