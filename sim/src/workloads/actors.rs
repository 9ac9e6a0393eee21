//! Durable actors over NATS. Each counts its calls, which their caller repeats under one id. So call n has to answer n.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use broker::config::Protocol;
use parking_lot::Mutex;
use subjects::service::{Keyed, Mode};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

use super::Clients;
use super::ledger::{Ledger, Promise};
use super::line::{Line, in_time, pause, read_bytes};
use crate::dice;
use crate::syncs::timed;

const PATTERN: &str = "counter.*";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let [ada, bob] = ["counter.ada", "counter.bob"].map(|subject| Caller {
        subject,
        ledger: clients.ledger("actors", Promise::OnceInOrder),
        unanswered: Mutex::default(),
    });

    clients.dial("the declaration", Protocol::NATS, declare).await;
    tokio::join!(
        clients.dial("a worker", Protocol::NATS, work),
        clients.dial("a worker", Protocol::NATS, work),
        clients.dial("a caller", Protocol::NATS, |line| ada.run(line)),
        clients.dial("a caller", Protocol::NATS, |line| bob.run(line)),
    );
    Ok(())
}

async fn declare(mut line: Line) -> Result<()> {
    let keyed = Keyed {
        is_durable: true,
        timeout_ms: 2_000,
        idle_ms: dice::pick(&[1_000, 60_000]),
        ..Keyed::default()
    };
    let declaration = serde_json::to_string(&(PATTERN, Mode::Keyed(keyed)))?;

    let inbox = open_inbox(&mut line).await?;
    publish(
        &mut line,
        &format!("$WALSER.DECLARE {inbox}"),
        "Content-Type: application/json",
        &declaration,
    )
    .await?;
    read(&mut line).await.map(drop)
}

struct Caller {
    subject: &'static str,
    ledger: &'static Ledger,
    unanswered: Mutex<Option<u64>>,
}

impl Caller {
    async fn run(&self, mut line: Line) -> Result<()> {
        let inbox = open_inbox(&mut line).await?;
        loop {
            let Some(number) = self.unanswered.lock().or_else(|| self.ledger.next()) else {
                return Ok(());
            };
            *self.unanswered.lock() = Some(number);

            publish(
                &mut line,
                &format!("{} {inbox}", self.subject),
                &format!("Nats-Msg-Id: {number}"),
                "",
            )
            .await?;
            let count = timed("actor call", read(&mut line)).await?.body;
            assert_eq!(count, number.to_string(), "{} has miscounted its calls", self.subject);

            self.ledger.confirm(number);
            self.ledger.receive(count.as_bytes());
            *self.unanswered.lock() = None;
            pause().await;
        }
    }
}

async fn work(mut line: Line) -> Result<()> {
    connect(&mut line, &format!("{PATTERN} workers")).await?;
    loop {
        let call = read(&mut line).await?;
        ensure!(!dice::one_in(100), "it crashes in a call");

        let state = call.headers.lines().find_map(|header| header.strip_prefix("Walser-State:"));
        let before = String::from_utf8(BASE64_STANDARD.decode(state.unwrap_or_default().trim())?)?;
        let count = (before.parse().unwrap_or(0_u64) + 1).to_string();
        let header = format!("Walser-Set-State: {}", BASE64_STANDARD.encode(&count));
        publish(&mut line, &call.reply_to.context("a call wants no reply")?, &header, &count)
            .await?;
    }
}

async fn open_inbox(line: &mut Line) -> Result<String> {
    let inbox = format!("_INBOX.{}", dice::number());
    connect(line, &inbox).await.map(|()| inbox)
}

async fn connect(line: &mut Line, subscription: &str) -> Result<()> {
    let options = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
    Ok(line.write_all(format!("CONNECT {options}\r\nSUB {subscription} 1\r\n").as_bytes()).await?)
}

/// `subjects` is the subject, and perhaps one for the reply.
async fn publish(line: &mut Line, subjects: &str, header: &str, body: &str) -> Result<()> {
    let headers = format!("NATS/1.0\r\n{header}\r\n\r\n");
    let command = format!(
        "HPUB {subjects} {} {}\r\n{headers}{body}\r\n",
        headers.len(),
        headers.len() + body.len()
    );
    Ok(line.write_all(command.as_bytes()).await?)
}

struct Message {
    reply_to: Option<String>,
    headers: String,
    body: String,
}

/// Fails if the next message reports an error.
async fn read(line: &mut Line) -> Result<Message> {
    let command = loop {
        let mut command = String::new();
        in_time(line.read_line(&mut command)).await?;
        ensure!(
            command.ends_with('\n') && !command.starts_with("-ERR"),
            "it ends with {command:?}"
        );

        match command.split_whitespace().next() {
            Some("MSG" | "HMSG") => break command,
            Some("PING") => line.write_all(b"PONG\r\n").await?,
            _ => {}
        }
    };

    let mut words = Vec::from_iter(command.split_whitespace());
    let length = words.pop().unwrap_or_default().parse()?;
    let header_length = words.pop_if(|_| command.starts_with('H')).unwrap_or("0").parse()?;
    let mut headers = String::from_utf8(read_bytes(line, length).await?)?;
    let body = headers.split_off(header_length);

    ensure!(
        !headers.starts_with("NATS/1.0 5") && !headers.contains("Error"),
        "it answers {headers:?}"
    );
    Ok(Message { reply_to: words.get(3).map(ToString::to_string), headers, body })
}
