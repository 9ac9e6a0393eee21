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

use crate::address::DatabaseAddress;
use crate::error::OutboxError;
use crate::limits::DATABASE_WAIT;
use crate::schema::{OutboxTable, QUEUE_SUFFIX, RelayTables};

/// The first version of PostgreSQL that can end an idle session.
const VERSION_MIN: i32 = 14;

/// A fixed search path. Otherwise a function that any user has created could replace a built-in
/// one.
pub(crate) const SEARCH_PATH: &str = "search_path = pg_catalog, pg_temp";

/// How often a relay compares its session with that of a second connection, and how long it waits
/// for that connection.
const SESSION_PROBES: usize = 4;
const PROBE_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// An outbox in a database. Dropping it closes the connection at once.
pub struct Database {
    pub(crate) client: Client,
    pub(crate) table: OutboxTable,
    connection_task: AbortHandle,
}

impl Database {
    /// Connects to all PostgreSQL servers of the address at once, and returns the first connection
    /// that can write. If none can, a rejection takes precedence over unreachable servers as the
    /// error.
    #[env::boxed]
    pub async fn connect(
        env: &Env,
        address: &DatabaseAddress,
        table: &OutboxTable,
    ) -> Result<Database, OutboxError> {
        let attempt = |server| async move {
            (
                server,
                with_database_timeout(Database::connect_to_server(env, address, server, table))
                    .await,
            )
        };
        let mut attempts: FuturesUnordered<_> = address
            .servers
            .iter()
            .map(String::as_str)
            .map(attempt)
            .collect();

        let mut reasons = Vec::new();
        let mut rejection = None;
        while let Some((server, outcome)) = attempts.next().await {
            match outcome {
                Ok(database) => return Ok(database),
                Err(OutboxError::Unreachable(reason)) => {
                    reasons.push(format!("{server}: {reason}"));
                }
                Err(error) => rejection = Some(error),
            }
        }
        Err(rejection.unwrap_or_else(|| OutboxError::Unreachable(reasons.join("; "))))
    }

    /// Finds the two tables that the relay needs for an outbox table: the queue of unpublished
    /// rows, and the state table with the batches in flight. They are in the relay's own schema, or
    /// in the schema of the outbox.
    pub(crate) async fn find_relay_tables(&self) -> Result<RelayTables, OutboxError> {
        let OutboxTable {
            outbox,
            name,
            schema,
            relay_schema,
        } = &self.table;
        let sql = "SELECT nspname::text, relowner IN (SELECT relowner FROM pg_class WHERE oid = to_regclass($1))
            FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
            WHERE relname = $2::text::name AND nspname::text IN ($3, $4) ORDER BY pg_class.oid";
        let queue_name = format!("{name}{QUEUE_SUFFIX}");
        let candidates = with_database_timeout(
            self.client
                .query(sql, &[outbox, &queue_name, schema, relay_schema]),
        )
        .await?;

        // If both schemas have a queue, another role may have planted one of them. It could even
        // own the outbox, if that was dropped and created again. So a queue is accepted only if it
        // is the older one, and the only one with the outbox's owner.
        let has_same_owner = |row: &Row| row.try_get(1).unwrap_or(false);
        let queue_row = match &candidates[..] {
            [] => return Err(OutboxError::NotSetUp(format!("{outbox} has no queue"))),
            [only] => only,
            [older, newer] if has_same_owner(older) && !has_same_owner(newer) => older,
            _ => return Err(OutboxError::NotSetUp(format!("{outbox} has two queues"))),
        };
        Ok(self.table.relay_tables(queue_row.try_get(0)?))
    }

    /// Runs `work` in a transaction with a fixed search path, and commits if it succeeds. The path
    /// is set only for this transaction, because a connection pooler may give the session to
    /// another program afterwards.
    pub(crate) async fn transaction<T>(
        &self,
        work: impl Future<Output = Result<T, OutboxError>>,
    ) -> Result<T, OutboxError> {
        self.client
            .batch_execute(&format!("BEGIN; SET LOCAL {SEARCH_PATH}"))
            .await?;
        let outcome = work.await;

        let end_result = self
            .client
            .batch_execute(if outcome.is_ok() {
                "COMMIT"
            } else {
                "ROLLBACK"
            })
            .await;
        outcome.and_then(|value| Ok(end_result.map(|()| value)?))
    }

    /// Fails if a connection pooler shares the PostgreSQL session with other clients, or changes it
    /// between transactions. The relay's advisory lock needs one session to itself.
    pub(crate) async fn require_dedicated_session(
        &self,
        env: &Env,
        address: &DatabaseAddress,
    ) -> Result<(), OutboxError> {
        let session = with_database_timeout(self.session_id()).await?;
        // If a second connection gets the same session, a pooler shares it. That check is skipped
        // if a role or a pool allows only one connection.
        let connecting =
            env::clock::timeout(PROBE_WAIT, Database::connect(env, address, &self.table));
        let second_connection = connecting.await.and_then(Result::ok);

        for _ in 0..SESSION_PROBES {
            let is_shared = match &second_connection {
                Some(second_connection) => {
                    with_database_timeout(second_connection.session_id()).await? == session
                }
                None => false,
            };
            if is_shared || with_database_timeout(self.session_id()).await? != session {
                return Err(OutboxError::Invalid("the URL leads to a pooler in transaction mode, and the relay needs a session of its own; \
                     connect it to PostgreSQL directly, or through a pool in session mode".to_owned()));
            }
        }
        Ok(())
    }

    /// Returns an identifier of the server process behind this connection.
    async fn session_id(&self) -> Result<String, OutboxError> {
        let sql = "SELECT concat(pg_backend_pid(), ' ', pg_postmaster_start_time())";
        self.transaction(async { Ok(self.client.query_typed_one(sql, &[]).await?.try_get(0)?) })
            .await
    }

    /// Connects to one server, and checks its version, its encoding and that it is not read-only.
    async fn connect_to_server(
        env: &Env,
        address: &DatabaseAddress,
        server: &str,
        table: &OutboxTable,
    ) -> Result<Database, OutboxError> {
        let mut config = address.config.clone();
        config.ssl_mode(if address.tls.is_some() {
            SslMode::Require
        } else {
            SslMode::Disable
        });
        let connector = address
            .tls
            .as_ref()
            .map(|tls| Connector::new(env, tls))
            .transpose();
        let connector = connector.map_err(|error| OutboxError::Invalid(error.to_string()))?;

        let stream = security::connect(env, server).await;
        let stream = stream.map_err(|error| OutboxError::Unreachable(error.to_string()))?;
        let host = server
            .rsplit_once(':')
            .map_or(server, |(host, _)| host)
            .trim_matches(['[', ']']);
        let handshake = TlsHandshake {
            connector,
            host: host.to_owned(),
        };
        let (client, connection) = config.connect_raw(stream, handshake).await?;
        let task = env::spawn(async { connection.await.ok() }).abort_handle();
        let database = Database {
            client,
            table: table.clone(),
            connection_task: task,
        };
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
            // This counts as unreachable, and so as retriable, because a failover can make the
            // server writable.
            (.., "on") => Err(OutboxError::Unreachable(
                "the server is read-only".to_owned(),
            )),
            _ => Ok(database),
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.connection_task.abort();
    }
}

/// Runs a database request, and fails with `Unreachable` if it takes longer than [`DATABASE_WAIT`].
pub(crate) async fn with_database_timeout<T, E: Into<OutboxError>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, OutboxError> {
    let timeout_error =
        || OutboxError::Unreachable(format!("no answer in {} s", DATABASE_WAIT.as_secs()));
    env::clock::timeout(DATABASE_WAIT, work)
        .await
        .ok_or_else(timeout_error)?
        .map_err(Into::into)
}

struct TlsHandshake {
    /// The driver asks for a handshake only if there is one.
    connector: Option<Connector>,
    host: String,
}

impl TlsConnect<Stream> for TlsHandshake {
    type Stream = PostgresTlsStream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<PostgresTlsStream>>;

    fn connect(self, stream: Stream) -> Self::Future {
        Box::pin(async move {
            let connector = self.connector.ok_or(io::ErrorKind::Unsupported)?;
            connector
                .secure(stream, self.host)
                .await
                .map(PostgresTlsStream)
        })
    }
}

struct PostgresTlsStream(security::Secured);

impl TlsStream for PostgresTlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        self.0
            .channel_binding()
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for PostgresTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for PostgresTlsStream {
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
