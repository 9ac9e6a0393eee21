//! `walser outbox`: connects the crate `outbox` to the arguments and the terminal.

use env::Env;
use outbox::{
    Columns, Database, DatabaseAddress, InstalledOutbox, Options, OutboxError, OutboxTable,
    RejectedRow, Setup, Status,
};
use serde_json::json;

use crate::cli::outbox::{DiscardArgs, InitArgs, OutboxArgs, OutboxVerb, RelayArgs, StatusArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows, escape_control_chars};
use crate::verbs::{StopSignals, client_settings};

/// Runs a `walser outbox` subcommand, which relays the rows of a PostgreSQL outbox table to a
/// broker.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: OutboxVerb) -> Result<(), Failure> {
    match verb {
        OutboxVerb::Init(args) => init(args).await,
        OutboxVerb::Relay(args) => relay(args).await,
        OutboxVerb::Status(args) => status(&args).await,
        OutboxVerb::Retry(args) => {
            let rows = open_database(&args.shown.outbox)
                .await?
                .retry(args.all)
                .await?;
            let text = format!("rows that the relay tries again: {rows}\n");
            Ok(output::print_json_or_text(
                args.shown.output,
                &json!({ "rows": rows }),
                &text,
            )?)
        }
        OutboxVerb::Discard(args) => discard(args).await,
    }
}

impl From<OutboxError> for Failure {
    /// Maps an error of the outbox relay to an exit code.
    fn from(error: OutboxError) -> Failure {
        let kind = match error {
            OutboxError::Broker(error) => return error.into(),
            OutboxError::Invalid(_) => FailureKind::Usage,
            OutboxError::Unreachable(_) => FailureKind::Unreachable,
            OutboxError::Denied(_) => FailureKind::Denied,
            OutboxError::NotSetUp(_) | OutboxError::NotFound(_) => FailureKind::NotFound,
            OutboxError::StatementFailed(_) | OutboxError::Fenced => FailureKind::Failed,
        };
        Failure::new(kind, error.to_string())
    }
}

fn env_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn database_url(args: &OutboxArgs) -> Option<String> {
    args.url
        .clone()
        .or_else(|| env_variable("WALSER_OUTBOX_URL"))
}

/// Parses the PostgreSQL URL from the command line or from `WALSER_OUTBOX_URL`.
fn database_address(args: &OutboxArgs) -> Result<DatabaseAddress, Failure> {
    let url = database_url(args).ok_or_else(|| {
        Failure::usage(
            "name the database as postgres://USER@HOST/DATABASE, or in WALSER_OUTBOX_URL",
        )
    })?;
    // Other users can see a command line, so a URL from there must have no password.
    let is_public = args.url.is_some();
    Ok(DatabaseAddress::parse(&url, is_public, env_variable)?)
}

/// The outbox table. Its schema is `--schema`, or else the one in the URL, or else `public`. The
/// URL is parsed only if it names a schema, because `init --print` needs none.
fn outbox_table(args: &OutboxArgs) -> Result<OutboxTable, Failure> {
    let schema = match &args.schema {
        None if database_url(args).is_some_and(|text| text.to_lowercase().contains("schema=")) => {
            database_address(args)?.schema
        }
        schema_arg => schema_arg.clone(),
    };
    Ok(OutboxTable::new(
        schema.as_deref().unwrap_or("public"),
        &args.table,
    )?)
}

async fn open_database(args: &OutboxArgs) -> Result<Database, Failure> {
    let table = outbox_table(args)?;
    Ok(Database::connect(&Env::system(), &database_address(args)?, &table).await?)
}

/// Sets a PostgreSQL table up as an outbox. With `--print`, only prints the SQL for that.
async fn init(args: InitArgs) -> Result<(), Failure> {
    let table = outbox_table(&args.shown.outbox)?;
    let columns = Columns {
        id: args.id_column,
        topic: args.topic_column,
        key: args.key_column,
        kind: args.type_column,
        payload: args.payload_column,
    };
    let setup = Setup {
        columns,
        keeps_rows: args.keep_rows,
        publishes_existing: args.existing,
    };
    if args.print {
        return Ok(output::print(&table.setup_sql(&setup)?)?);
    }

    let InstalledOutbox { queue, notes } = open_database(&args.shown.outbox)
        .await?
        .set_up(&setup)
        .await?;
    for note in notes {
        eprintln!("note: {}", escape_control_chars(&note));
    }
    let text = format!(
        "{} is an outbox; 'walser outbox relay' publishes its new rows\n",
        escape_control_chars(&table.outbox)
    );
    Ok(output::print_json_or_text(
        args.shown.output,
        &json!({ "table": table.outbox, "queue": queue }),
        &text,
    )?)
}

/// Publishes the new rows of an outbox table to the broker, until a stop signal arrives.
async fn relay(args: RelayArgs) -> Result<(), Failure> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    if !args.topic_prefix.chars().all(is_allowed) {
        return Err(Failure::usage(
            "--topic-prefix takes letters, digits, '.', '_' and '-'",
        ));
    }

    let (broker_env, client) = client_settings(&args.connection, "walser-outbox")?;
    let options = Options {
        address: database_address(&args.outbox)?,
        table: outbox_table(&args.outbox)?,
        broker_env,
        bootstrap: args.connection.bootstrap_server,
        client,
        topic_prefix: args.topic_prefix,
        poll_interval: args.poll,
        metrics_address: args.metrics,
    };
    let mut signals = StopSignals::listen()?;
    Ok(outbox::run(&Env::system(), &options, std::pin::pin!(signals.recv())).await?)
}

/// Prints whether an outbox table has a running relay and its trigger, how many rows wait, and the
/// rows that the broker has rejected. Rows behind a rejected one with the same key are blocked.
async fn status(args: &StatusArgs) -> Result<(), Failure> {
    let database = open_database(&args.shown.outbox).await?;
    let Status {
        has_relay,
        has_trigger,
        waiting,
        lag_seconds,
        refused,
        blocked,
    } = database.status().await?;
    let mut rows = Rows::new(&["row", "id", "topic", "key", "reason"]);
    for RejectedRow {
        number: row_number,
        texts: [id, topic, key, reason],
    } in database.list_rejected(args.limit.into()).await?
    {
        rows.push([
            json!(row_number),
            json!(id),
            json!(topic),
            json!(key),
            json!(reason),
        ]);
    }

    let mut text = format!(
        "relay    {}\ntrigger  {}\nwaiting  {waiting}, the oldest for {lag_seconds:.1} s\nrefused  {refused}, with {blocked} behind them\n",
        if has_relay { "working" } else { "none" },
        if has_trigger {
            "on"
        } else {
            "missing or off; run 'walser outbox init'"
        },
    );
    if !rows.is_empty() {
        text = format!("{text}\n{}", rows.to_table());
    }

    let value = json!({
        "relay": has_relay, "trigger": has_trigger, "waiting": waiting, "lag_seconds": lag_seconds,
        "refused": refused, "blocked": blocked, "rows": rows.to_json(),
    });
    Ok(output::print_json_or_text(
        args.shown.output,
        &value,
        &text,
    )?)
}

async fn discard(mut args: DiscardArgs) -> Result<(), Failure> {
    args.row.sort_unstable();
    args.row.dedup();
    open_database(&args.shown.outbox)
        .await?
        .discard(&args.row)
        .await?;
    let text = format!("rows that were deleted: {}\n", args.row.len());
    Ok(output::print_json_or_text(
        args.shown.output,
        &json!({ "rows": args.row.len() }),
        &text,
    )?)
}
