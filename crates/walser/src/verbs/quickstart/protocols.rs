//! The address of each protocol that the quickstart serves, with a command that speaks it.
//!
//! `compat/packages/quickstart` runs these commands as they are printed.

use std::net::SocketAddr;

use crate::verbs::start::ProtocolListener;

/// The quickstart's value of the setting `protocols`. `all` alone leaves RabbitMQ's management API
/// off.
pub(super) const PROTOCOLS_SETTING: &str = if cfg!(all(feature = "amqp", feature = "http")) {
    "all,amqp-management"
} else {
    "all"
};

/// How to try one protocol.
struct Example {
    /// Its label in [`ProtocolListener`].
    label: &'static str,
    title: &'static str,
    /// What the user has to have.
    client: &'static str,
    /// A line for a shell, with `HOST` and `PORT` to fill in.
    command: &'static str,
}

const EXAMPLES: [Example; 9] = [
    Example {
        label: "kafka",
        title: "Kafka",
        client: "kcat",
        command: "echo hello | kcat -P -b HOST:PORT -t greetings && kcat -C -e -b HOST:PORT -t greetings",
    },
    Example {
        label: "http",
        title: "HTTP",
        client: "curl",
        command: "curl http://HOST:PORT/api/v1/topics",
    },
    Example {
        label: "mqtt",
        title: "MQTT",
        client: "mosquitto-clients",
        command: "mosquitto_pub -d -h HOST -p PORT -q 1 -t home/temp -m 21.5",
    },
    Example {
        label: "amqp",
        title: "AMQP 0-9-1 and 1.0",
        client: "amqp-tools",
        command: "amqp-declare-queue -u amqp://HOST:PORT -d -q jobs",
    },
    Example {
        label: "management",
        title: "RabbitMQ's management API",
        client: "curl",
        command: "curl http://HOST:PORT/api/queues",
    },
    Example {
        label: "stomp",
        title: "STOMP",
        client: "netcat",
        command: r"printf 'CONNECT\n\n\0SEND\ndestination:/queue/jobs\n\nhello\0DISCONNECT\nreceipt:sent\n\n\0' | nc HOST PORT",
    },
    Example {
        label: "nats",
        title: "NATS",
        client: "netcat",
        command: r"printf 'CONNECT {}\r\nSUB news 1\r\nPUB news 5\r\nhello\r\n' | nc -w 3 HOST PORT",
    },
    Example {
        label: "rocketmq",
        title: "RocketMQ 5",
        client: "rocketmq-python-client",
        command: "python3 -c \"import asyncio, rocketmq as r; \
                  asyncio.set_event_loop(r.v5.client.connection.RpcClient().get_channel_io_loop()); \
                  p = r.Producer(r.ClientConfiguration('HOST:PORT', r.Credentials())); p.startup(); \
                  m = r.Message(); m.topic = 'greetings'; m.body = b'hello'; print(p.send(m)); p.shutdown()\"",
    },
    Example {
        label: "remoting",
        title: "RocketMQ classic",
        client: "RocketMQ's tools",
        command: "mqadmin topicList -n HOST:PORT",
    },
];

/// Formats an example command for each protocol that one broker serves, with its address filled in.
/// `console_url` is the URL of its web console.
pub(super) fn format_examples(
    kafka_address: SocketAddr,
    console_url: Option<&str>,
    other_listeners: &[ProtocolListener],
) -> String {
    let address_of = |label: &str| match label {
        "kafka" => Some(kafka_address),
        "http" => console_url?.split('/').nth(2)?.parse().ok(),
        _ => other_listeners
            .iter()
            .find(|listener| listener.label == label)
            .map(|listener| listener.address),
    };

    let mut text = String::from("\nTry a protocol:\n");
    for Example {
        label,
        title,
        client,
        command,
    } in EXAMPLES
    {
        let Some(address) = address_of(label) else {
            continue;
        };
        let command = command
            .replace("HOST", &address.ip().to_string())
            .replace("PORT", &address.port().to_string());
        text += &format!("{title} at {address}, with {client}:\n  {command}\n");
    }
    text
}
