//! The commands and messages of a small NATS client.

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::connection::{ClientStream, read_bytes, with_read_timeout};
use crate::random;

/// Connects, and subscribes to a new inbox under the id 1.
pub(super) async fn open_inbox(stream: &mut ClientStream) -> Result<String> {
    let inbox = format!("_INBOX.{}", random::next_u64());
    connect(stream, &inbox).await.map(|()| inbox)
}

pub(super) async fn connect(stream: &mut ClientStream, subscription: &str) -> Result<()> {
    let options = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
    Ok(stream
        .write_all(format!("CONNECT {options}\r\nSUB {subscription} 1\r\n").as_bytes())
        .await?)
}

/// Sends a NATS `HPUB` with one header. `subjects` is the subject, optionally followed by a reply
/// subject.
pub(super) async fn publish(
    stream: &mut ClientStream,
    subjects: &str,
    header: &str,
    body: &str,
) -> Result<()> {
    let headers = format!("NATS/1.0\r\n{header}\r\n\r\n");
    let command = format!(
        "HPUB {subjects} {} {}\r\n{headers}{body}\r\n",
        headers.len(),
        headers.len() + body.len()
    );
    Ok(stream.write_all(command.as_bytes()).await?)
}

pub(super) struct Message {
    pub subscription_id: u64,
    pub reply_to: Option<String>,
    pub headers: String,
    pub body: String,
}

/// Reads the next NATS message, and answers each `PING` before it. Fails if the server or the
/// message reports an error.
pub(super) async fn read_message(stream: &mut ClientStream) -> Result<Message> {
    let command = loop {
        let mut command = String::new();
        with_read_timeout(stream.read_line(&mut command)).await?;
        ensure!(
            command.ends_with('\n') && !command.starts_with("-ERR"),
            "it ends with {command:?}"
        );

        match command.split_whitespace().next() {
            Some("MSG" | "HMSG") => break command,
            Some("PING") => stream.write_all(b"PONG\r\n").await?,
            _ => {}
        }
    };

    let mut words = Vec::from_iter(command.split_whitespace());
    let length = words.pop().unwrap_or_default().parse()?;
    let header_length = words
        .pop_if(|_| command.starts_with('H'))
        .unwrap_or("0")
        .parse()?;
    let mut headers = String::from_utf8(read_bytes(stream, length).await?)?;
    let body = headers.split_off(header_length);

    ensure!(
        !headers.starts_with("NATS/1.0 5") && !headers.contains("Error"),
        "it answers {headers:?}"
    );
    Ok(Message {
        subscription_id: words.get(2).copied().unwrap_or_default().parse()?,
        reply_to: words.get(3).map(ToString::to_string),
        headers,
        body,
    })
}
