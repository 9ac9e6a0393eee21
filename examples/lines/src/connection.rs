//! One client. Its agent checks permissions and quotas, finds leaders, and stores each message
//! once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use env::clock::timeout;
use env::net::Stream;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Agent, Deferral, Expression, Gateway, Kind, Result};
use listeners::{HandshakeOutcome, Tls};
use records::{BatchBuilder, Codec, Timestamp};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::driver::ClientCounter;

/// A longer line ends the connection.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// For TLS and the login together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long RECEIVE waits for a message.
const RECEIVE_WAIT: Duration = Duration::from_secs(1);

struct LineStream(BufReader<Stream>);

impl LineStream {
    /// Reads a line. `None` if the connection has ended, or the line is too long or not UTF-8.
    async fn read(&mut self) -> Option<String> {
        let mut line = String::new();
        (&mut self.0)
            .take(LINE_BYTES_MAX)
            .read_line(&mut line)
            .await
            .ok()?;
        Some(line.strip_suffix('\n')?.trim_end_matches('\r').to_owned())
    }

    /// Writes a response or an error. `None` if the write fails or times out.
    async fn write(&mut self, response: Result<String>) -> Option<()> {
        let response = response.unwrap_or_else(|error| format!("ERROR {}", error.message));
        // A line break in a message must not begin another response.
        let line = response.replace(['\r', '\n'], " ") + "\n";
        timeout(CALL_TIME_MAX, self.0.write_all(line.as_bytes()))
            .await?
            .ok()?;
        self.0.flush().await.ok()
    }
}

/// Makes the TLS handshake, and authenticates the client by its `LOGIN` line.
/// Returns the future that serves the connection, and its user. `None` closes the connection.
pub(crate) async fn handshake(
    gateway: Arc<Gateway>,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> Option<HandshakeOutcome> {
    let guard = gateway.guard();
    let mut connection_info = ConnectionInfo::new(FrontEnd::Other, peer.ip());
    // An address may have only a few connections that have not authenticated yet.
    let _unauthenticated_slot = guard.track_unauthenticated(peer.ip())?;
    let authenticate = async {
        let tls_handshake =
            listeners::secure_with_login(guard, stream, &mut connection_info, tls, &[]);
        let (stream, certificate_caller) = tls_handshake.await.ok()?;
        let mut lines = LineStream(BufReader::new(stream));
        let login_line = lines.read().await?;
        let (user, password) = login_line.strip_prefix("LOGIN ")?.split_once(' ')?;
        let origin = (connection_info, certificate_caller);
        let login = listeners::log_in(guard, origin, Some(user), password.as_bytes());
        let caller = login
            .await?
            .map_err(|_| Kind::Denied.error("the login has failed"));
        lines.write(caller.clone().map(|_| "OK".to_owned())).await?;
        Some((lines, caller.ok()?))
    };
    let (lines, caller) = timeout(HANDSHAKE_TIMEOUT, authenticate).await??;
    let agent = Agent::new(gateway.clone(), caller.clone(), "lines".into());
    Some((
        Box::pin(async move { _ = serve(&agent, lines).await }),
        Some(caller),
    ))
}

/// Responds to each command until the connection ends, which returns `None`.
async fn serve(agent: &Agent, mut lines: LineStream) -> Option<()> {
    let _client_token = agent.gateway().extension::<ClientCounter>().0.clone();
    loop {
        let line = lines.read().await?;
        // The user may have been deleted since the login.
        agent
            .gateway()
            .guard()
            .is_valid(agent.caller())
            .then_some(())?;
        lines
            .write(Box::pin(handle_command(agent, &line)).await)
            .await?;
    }
}

/// Runs a `SEND`, `RECEIVE` or `ACK` line, and returns its response. `ACK` commits an offset.
async fn handle_command(agent: &Agent, line: &str) -> Result<String> {
    let invalid = || Kind::Invalid.error("the commands are SEND, RECEIVE and ACK");
    match *Vec::from_iter(line.splitn(3, ' ')) {
        ["SEND", topic, text] => send(agent, topic, text).await,
        ["RECEIVE", group, topic] => receive(agent, group, topic).await,
        ["ACK", group, rest] => {
            let (topic, offset) = rest.split_once(' ').ok_or_else(invalid)?;
            let offset = offset
                .parse()
                .ok()
                .filter(|offset| (0..i64::MAX).contains(offset));
            let next_offset = offset.ok_or_else(invalid)? + 1;
            agent
                .commit_offset(group.into(), (topic.into(), 0), next_offset, CALL_TIME_MAX)
                .await?;
            Ok("OK".to_owned())
        }
        _ => Err(invalid()),
    }
}

/// Appends `text` as one record to partition 0 of `topic`, and responds with its offset.
async fn send(agent: &Agent, topic: &str, text: &str) -> Result<String> {
    // Before the look-up, so that an unauthorized client does not learn which topics exist.
    agent.require_topic_change(broker::access::Action::Write, topic)?;
    let topic = agent.gateway().topic(topic)?;
    let mut batch = BatchBuilder::new(Codec::None);
    let now = Timestamp(agent.gateway().env().clock.latest_ms());
    batch.push(now, None, Some(text.as_bytes()), &[]);
    let batch = batch.build().map_err(|error| Kind::TooLarge.error(error))?;
    Ok(format!(
        "OK {}",
        agent
            .send(&topic, 0, batch, Deferral::None, CALL_TIME_MAX)
            .await?
    ))
}

/// Responds with the record at the group's committed offset in partition 0, or with `EMPTY`.
async fn receive(agent: &Agent, group: &str, topic: &str) -> Result<String> {
    agent.require_group_read(group, topic)?;
    let start_offset = match agent
        .committed_offset(group.into(), (topic.into(), 0), CALL_TIME_MAX)
        .await
    {
        Err(error) if error.is(Kind::NoOffset) => 0,
        offset => offset?,
    };
    let timeouts = (RECEIVE_WAIT, CALL_TIME_MAX);
    let fetched = agent
        .pull(
            (topic.into(), 0),
            start_offset,
            1,
            Expression::default(),
            timeouts,
        )
        .await?;
    let Some(message) = fetched.messages.first() else {
        return Ok("EMPTY".to_owned());
    };
    let value = gateway::stored::parse_record(&message.record)
        .value
        .unwrap_or_default();
    Ok(format!(
        "MESSAGE {} {}",
        message.offset,
        String::from_utf8_lossy(value)
    ))
}
