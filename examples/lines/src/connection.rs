//! One client. Its agent checks permissions and quotas, finds leaders, and stores each message once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::Entrance;
use env::clock::timeout;
use env::net::Stream;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Agent, Deferral, Expression, Gateway, Kind, Result};
use listeners::{Serving, Tls};
use records::{BatchBuilder, Codec, Timestamp};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::driver::Clients;

/// A longer line ends the connection.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// For TLS and the login together.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// How long RECEIVE waits for a message.
const RECEIVE_WAIT: Duration = Duration::from_secs(1);

struct Lines(BufReader<Stream>);

impl Lines {
    /// `None` ends the connection.
    async fn read(&mut self) -> Option<String> {
        let mut line = String::new();
        (&mut self.0).take(LINE_BYTES_MAX).read_line(&mut line).await.ok()?;
        Some(line.strip_suffix('\n')?.trim_end_matches('\r').to_owned())
    }

    /// A line break in a message or a reason must not begin another answer.
    async fn write(&mut self, answer: Result<String>) -> Option<()> {
        let answer = answer.unwrap_or_else(|it| format!("ERROR {}", it.message));
        let line = answer.replace(['\r', '\n'], " ") + "\n";
        timeout(CALL_TIME_MAX, self.0.write_all(line.as_bytes())).await?.ok()?;
        self.0.flush().await.ok()
    }
}

/// Makes the handshake. Returns what serves the connection after it.
pub(crate) async fn open(
    gateway: Arc<Gateway>,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> Option<Serving> {
    let guard = gateway.guard();
    let mut entrance = Entrance::new(FrontEnd::Other, peer.ip());
    let _stranger = guard.count_stranger(peer.ip())?;
    let logging_in = async {
        let securing = listeners::secure_with_login(guard, stream, &mut entrance, tls, &[]);
        let (stream, certified) = securing.await.ok()?;
        let mut lines = Lines(BufReader::new(stream));
        let first = lines.read().await?;
        let (user, password) = first.strip_prefix("LOGIN ")?.split_once(' ')?;
        let login =
            listeners::log_in(guard, (entrance, certified), Some(user), password.as_bytes());
        let caller = login.await?.map_err(|_| Kind::Denied.because("the login has failed"));
        lines.write(caller.clone().map(|_| "OK".to_owned())).await?;
        Some((lines, caller.ok()?))
    };
    let (lines, caller) = timeout(HANDSHAKE_TIME, logging_in).await??;
    let agent = Agent::new(gateway.clone(), caller.clone(), "lines".into());
    Some((Box::pin(async move { _ = serve(&agent, lines).await }), Some(caller)))
}

async fn serve(agent: &Agent, mut lines: Lines) -> Option<()> {
    let _counted = agent.gateway().part::<Clients>().0.clone();
    loop {
        let line = lines.read().await?;
        // The user may have been deleted since the login.
        agent.gateway().guard().is_valid(agent.caller()).then_some(())?;
        lines.write(Box::pin(answer(agent, &line)).await).await?;
    }
}

async fn answer(agent: &Agent, line: &str) -> Result<String> {
    let invalid = || Kind::Invalid.because("the commands are SEND, RECEIVE and ACK");
    match *Vec::from_iter(line.splitn(3, ' ')) {
        ["SEND", topic, text] => send(agent, topic, text).await,
        ["RECEIVE", group, topic] => receive(agent, group, topic).await,
        ["ACK", group, rest] => {
            let (topic, offset) = rest.split_once(' ').ok_or_else(invalid)?;
            let next = offset
                .parse::<i64>()
                .ok()
                .filter(|it| (0..i64::MAX).contains(it))
                .ok_or_else(invalid)?
                + 1;
            agent.commit_offset(group.into(), (topic.into(), 0), next, CALL_TIME_MAX).await?;
            Ok("OK".to_owned())
        }
        _ => Err(invalid()),
    }
}

async fn send(agent: &Agent, topic: &str, text: &str) -> Result<String> {
    // Before the look-up, so that a stranger does not learn which topics exist.
    agent.require_change(broker::access::Action::Write, topic)?;
    let topic = agent.gateway().topic(topic)?;
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(
        Timestamp(agent.gateway().env().clock.latest_ms()),
        None,
        Some(text.as_bytes()),
        &[],
    );
    let batch = batch.build().map_err(|it| Kind::TooLarge.because(it))?;
    Ok(format!("OK {}", agent.send(&topic, 0, batch, Deferral::None, CALL_TIME_MAX).await?))
}

async fn receive(agent: &Agent, group: &str, topic: &str) -> Result<String> {
    agent.require_reading(group, topic)?;
    let from = match agent.committed_offset(group.into(), (topic.into(), 0), CALL_TIME_MAX).await {
        Err(error) if error.is(Kind::NoOffset) => 0,
        offset => offset?,
    };
    let times = (RECEIVE_WAIT, CALL_TIME_MAX);
    let read = agent.pull((topic.into(), 0), from, 1, Expression::default(), times).await?;
    let Some(message) = read.messages.first() else { return Ok("EMPTY".to_owned()) };
    let value = gateway::stored::parse(&message.record).value.unwrap_or_default();
    Ok(format!("MESSAGE {} {}", message.offset, String::from_utf8_lossy(value)))
}
