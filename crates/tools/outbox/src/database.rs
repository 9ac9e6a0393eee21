//! One connection to PostgreSQL, over the network and the TLS of `env`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use env::Env;
use env::net::Stream;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use security::Connector;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{Client, Row};

use crate::address::Address;
use crate::error::OutboxError;
use crate::limits::DATABASE_WAIT;
use crate::schema::{QUEUE, RelayTables, Table};

/// The first version of PostgreSQL that can end an idle session.
const VERSION_MIN: i32 = 14;

/// A fixed search path. Otherwise a function that any user has created could replace a built-in one.
pub(crate) const SEARCH_PATH: &str = "search_path = pg_catalog, pg_temp";

/// How often a relay compares its session with that of a second connection, and how long it waits for that connection.
const PROBES: usize = 4;
const PROBE_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// An outbox in a database. Dropping it closes the connection at once.
pub struct Database {
    pub(crate) client: Client,
    pub(crate) table: Table,
    task: AbortHandle,
}

impl Database {
    /// Connects to all servers of the address at once, and returns the first connection that can write.
    #[env::boxed]
    pub async fn connect(
        env: &Env,
        address: &Address,
        table: &Table,
    ) -> Result<Database, OutboxError> {
        let attempt = |server| async move {
            (server, in_time(Database::at(env, address, server, table)).await)
        };
        let mut attempts: FuturesUnordered<_> =
            address.servers.iter().map(String::as_str).map(attempt).collect();

        let mut reasons = Vec::new();
        let mut refusal = None;
        while let Some((server, outcome)) = attempts.next().await {
            match outcome {
                Ok(database) => return Ok(database),
                Err(OutboxError::Unreachable(reason)) => {
                    reasons.push(format!("{server}: {reason}"));
                }
                Err(error) => refusal = Some(error),
            }
        }
        Err(refusal.unwrap_or_else(|| OutboxError::Unreachable(reasons.join("; "))))
    }

    /// Finds the relay's tables, in their own schema or beside the outbox.
    pub(crate) async fn relay_tables(&self) -> Result<RelayTables, OutboxError> {
        let Table { outbox, name, schema, own_schema } = &self.table;
        let sql = "SELECT nspname::text, relowner IN (SELECT relowner FROM pg_class WHERE oid = to_regclass($1))
            FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
            WHERE relname = $2::text::name AND nspname::text IN ($3, $4) ORDER BY pg_class.oid";
        let queue_name = format!("{name}{QUEUE}");
        let found =
            in_time(self.client.query(sql, &[outbox, &queue_name, schema, own_schema])).await?;

        // Another role may have created a table with that name in the other schema, and even the outbox while that was dropped.
        let has_same_owner = |row: &Row| row.try_get(1).unwrap_or(false);
        let chosen = match &found[..] {
            [] => return Err(OutboxError::NotSetUp(format!("{outbox} has no queue"))),
            [only] => only,
            [older, newer] if has_same_owner(older) && !has_same_owner(newer) => older,
            _ => return Err(OutboxError::NotSetUp(format!("{outbox} has two queues"))),
        };
        Ok(self.table.relay_tables(chosen.try_get(0)?))
    }

    /// Runs `work` in a transaction, and leaves nothing in the session. A pooler gives that session to other programs afterwards.
    pub(crate) async fn transaction<T>(
        &self,
        work: impl Future<Output = Result<T, OutboxError>>,
    ) -> Result<T, OutboxError> {
        self.client.batch_execute(&format!("BEGIN; SET LOCAL {SEARCH_PATH}")).await?;
        let outcome = work.await;

        let ended =
            self.client.batch_execute(if outcome.is_ok() { "COMMIT" } else { "ROLLBACK" }).await;
        outcome.and_then(|value| Ok(ended.map(|()| value)?))
    }

    /// Fails if a pooler shares the server's session with other clients, or changes it between transactions.
    pub(crate) async fn require_own_session(
        &self,
        env: &Env,
        address: &Address,
    ) -> Result<(), OutboxError> {
        let session = in_time(self.session()).await?;
        // A role or a pool may allow only one connection.
        let connecting =
            env::clock::timeout(PROBE_WAIT, Database::connect(env, address, &self.table));
        let other = connecting.await.and_then(Result::ok);

        for _ in 0..PROBES {
            let is_shared = match &other {
                Some(other) => in_time(other.session()).await? == session,
                None => false,
            };
            if is_shared || in_time(self.session()).await? != session {
                return Err(OutboxError::Invalid("the URL leads to a pooler in transaction mode, and the relay needs a session of its own; \
                     connect it to PostgreSQL directly, or through a pool in session mode".to_owned()));
            }
        }
        Ok(())
    }

    /// Returns an identifier of the server process behind this connection.
    async fn session(&self) -> Result<String, OutboxError> {
        let sql = "SELECT concat(pg_backend_pid(), ' ', pg_postmaster_start_time())";
        self.transaction(async { Ok(self.client.query_typed_one(sql, &[]).await?.try_get(0)?) })
            .await
    }

    /// Connects to one server, and checks its version, its encoding and that it is not read-only.
    async fn at(
        env: &Env,
        address: &Address,
        server: &str,
        table: &Table,
    ) -> Result<Database, OutboxError> {
        let mut config = address.config.clone();
        config.ssl_mode(if address.tls.is_some() { SslMode::Require } else { SslMode::Disable });
        let connector = address.tls.as_ref().map(|tls| Connector::new(env, tls)).transpose();
        let connector = connector.map_err(|error| OutboxError::Invalid(error.to_string()))?;

        let stream = security::connect(env, server).await;
        let stream = stream.map_err(|error| OutboxError::Unreachable(error.to_string()))?;
        let host =
            server.rsplit_once(':').map_or(server, |(host, _)| host).trim_matches(['[', ']']);
        let handshake = Handshake { connector, host: host.to_owned() };
        let (client, connection) = config.connect_raw(stream, handshake).await?;
        let task = env::spawn(async { connection.await.ok() }).abort_handle();
        let database = Database { client, table: table.clone(), task };
        let sql = "SELECT current_setting('server_version_num')::int / 10000, current_setting('server_encoding'),
            current_setting('transaction_read_only')";
        let row = database
            .transaction(async { Ok(database.client.query_typed_one(sql, &[]).await?) })
            .await?;
        match (row.try_get::<_, i32>(0)?, row.try_get(1)?, row.try_get(2)?) {
            (version, ..) if version < VERSION_MIN => Err(OutboxError::Invalid(format!(
                "the outbox needs PostgreSQL {VERSION_MIN} or later, and the server has {version}"
            ))),
            // One row that is not UTF-8 would stop the relay.
            (_, "SQL_ASCII", _) => Err(OutboxError::Invalid(
                "the outbox needs a database with an encoding, and not SQL_ASCII".to_owned(),
            )),
            (.., "on") => Err(OutboxError::Unreachable("the server is read-only".to_owned())),
            _ => Ok(database),
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs a database request, and fails with `Unreachable` if it takes longer than [`DATABASE_WAIT`].
pub(crate) async fn in_time<T, E: Into<OutboxError>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, OutboxError> {
    let silent = || OutboxError::Unreachable(format!("no answer in {} s", DATABASE_WAIT.as_secs()));
    env::clock::timeout(DATABASE_WAIT, work).await.ok_or_else(silent)?.map_err(Into::into)
}

struct Handshake {
    /// The driver asks for a handshake only if there is one.
    connector: Option<Connector>,
    host: String,
}

impl TlsConnect<Stream> for Handshake {
    type Stream = Secured;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Secured>>;

    fn connect(self, stream: Stream) -> Self::Future {
        Box::pin(async move {
            let connector = self.connector.ok_or(io::ErrorKind::Unsupported)?;
            connector.secure(stream, self.host).await.map(Secured)
        })
    }
}

struct Secured(security::Secured);

impl TlsStream for Secured {
    fn channel_binding(&self) -> ChannelBinding {
        self.0
            .channel_binding()
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_shutdown(context)
    }
}
