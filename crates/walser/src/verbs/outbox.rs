//! `walser outbox`: connects the crate `outbox` to the arguments and the terminal.

use env::Env;
use outbox::{
    Address, Columns, Database, InstalledOutbox, Options, OutboxError, Refused, Setup, Status,
    Table,
};
use serde_json::json;

use crate::cli::outbox::{DiscardArgs, InitArgs, OutboxArgs, OutboxVerb, RelayArgs, StatusArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows, harmless};
use crate::verbs::{StopSignals, dial};

#[env::boxed(?Send)]
pub(crate) async fn run(verb: OutboxVerb) -> Result<(), Failure> {
    match verb {
        OutboxVerb::Init(args) => init(args).await,
        OutboxVerb::Relay(args) => relay(args).await,
        OutboxVerb::Status(args) => status(&args).await,
        OutboxVerb::Retry(args) => {
            let rows = open(&args.shown.outbox).await?.retry(args.all).await?;
            let text = format!("rows that the relay tries again: {rows}\n");
            Ok(output::report(args.shown.output, &json!({ "rows": rows }), &text)?)
        }
        OutboxVerb::Discard(args) => discard(args).await,
    }
}

impl From<OutboxError> for Failure {
    fn from(error: OutboxError) -> Failure {
        let meaning = match error {
            OutboxError::Broker(error) => return error.into(),
            OutboxError::Invalid(_) => ExitMeaning::Usage,
            OutboxError::Unreachable(_) => ExitMeaning::Unreachable,
            OutboxError::Denied(_) => ExitMeaning::Denied,
            OutboxError::NotSetUp(_) | OutboxError::NotFound(_) => ExitMeaning::NotFound,
            OutboxError::Refused(_) | OutboxError::Overtaken => ExitMeaning::Failed,
        };
        Failure::new(meaning, error.to_string())
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

fn url(args: &OutboxArgs) -> Option<String> {
    args.url.clone().or_else(|| variable("WALSER_OUTBOX_URL"))
}

fn address(args: &OutboxArgs) -> Result<Address, Failure> {
    let url = url(args).ok_or_else(|| {
        Failure::usage(
            "name the database as postgres://USER@HOST/DATABASE, or in WALSER_OUTBOX_URL",
        )
    })?;
    Ok(Address::parse(&url, args.url.is_some(), variable)?)
}

/// The outbox table. Its schema is `--schema`, or else the one in the URL, or else `public`. The URL is parsed only if it names a
/// schema, because `init --print` needs none.
fn table(args: &OutboxArgs) -> Result<Table, Failure> {
    let schema = match &args.schema {
        None if url(args).is_some_and(|url| url.to_lowercase().contains("schema=")) => {
            address(args)?.schema
        }
        given => given.clone(),
    };
    Ok(Table::new(schema.as_deref().unwrap_or("public"), &args.table)?)
}

async fn open(args: &OutboxArgs) -> Result<Database, Failure> {
    let table = table(args)?;
    Ok(Database::connect(&Env::system(), &address(args)?, &table).await?)
}

/// Sets a PostgreSQL table up as an outbox. With `--print`, only prints the SQL for that.
async fn init(args: InitArgs) -> Result<(), Failure> {
    let table = table(&args.shown.outbox)?;
    let columns = Columns {
        id: args.id_column,
        topic: args.topic_column,
        key: args.key_column,
        kind: args.type_column,
        payload: args.payload_column,
    };
    let setup = Setup { columns, keeps_rows: args.keep_rows, takes_existing: args.existing };
    if args.print {
        return Ok(output::print(&table.sql(&setup)?)?);
    }

    let InstalledOutbox { queue, notes } = open(&args.shown.outbox).await?.set_up(&setup).await?;
    for note in notes {
        eprintln!("note: {}", harmless(&note));
    }
    let text = format!(
        "{} is an outbox; 'walser outbox relay' publishes its new rows\n",
        harmless(&table.outbox)
    );
    Ok(output::report(args.shown.output, &json!({ "table": table.outbox, "queue": queue }), &text)?)
}

/// Publishes the new rows of an outbox table to the broker, until a stop signal arrives.
async fn relay(args: RelayArgs) -> Result<(), Failure> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    if !args.topic_prefix.chars().all(is_allowed) {
        return Err(Failure::usage("--topic-prefix takes letters, digits, '.', '_' and '-'"));
    }

    let (broker_env, client) = dial(&args.remote, "walser-outbox")?;
    let options = Options {
        address: address(&args.outbox)?,
        table: table(&args.outbox)?,
        broker_env,
        bootstrap: args.remote.bootstrap_server,
        client,
        topic_prefix: args.topic_prefix,
        poll: args.poll,
        metrics: args.metrics,
    };
    let mut signals = StopSignals::listen()?;
    Ok(outbox::run(&Env::system(), &options, std::pin::pin!(signals.asked())).await?)
}

/// Prints whether an outbox has a relay and a trigger, how many rows wait, and the rows that were refused.
async fn status(args: &StatusArgs) -> Result<(), Failure> {
    let database = open(&args.shown.outbox).await?;
    let Status { has_relay, has_trigger, waiting, lag_seconds, refused, blocked } =
        database.status().await?;
    let mut rows = Rows::new(&["row", "id", "topic", "key", "reason"]);
    for Refused { number, texts: [id, topic, key, reason] } in
        database.refused(args.limit.into()).await?
    {
        rows.push([json!(number), json!(id), json!(topic), json!(key), json!(reason)]);
    }

    let mut text = format!(
        "relay    {}\ntrigger  {}\nwaiting  {waiting}, the oldest for {lag_seconds:.1} s\nrefused  {refused}, with {blocked} behind them\n",
        if has_relay { "working" } else { "none" },
        if has_trigger { "on" } else { "missing or off; run 'walser outbox init'" },
    );
    if !rows.is_empty() {
        text = format!("{text}\n{}", rows.table());
    }

    let value = json!({
        "relay": has_relay, "trigger": has_trigger, "waiting": waiting, "lag_seconds": lag_seconds,
        "refused": refused, "blocked": blocked, "rows": rows.json(),
    });
    Ok(output::report(args.shown.output, &value, &text)?)
}

async fn discard(mut args: DiscardArgs) -> Result<(), Failure> {
    args.row.sort_unstable();
    args.row.dedup();
    open(&args.shown.outbox).await?.discard(&args.row).await?;
    let text = format!("rows that were deleted: {}\n", args.row.len());
    Ok(output::report(args.shown.output, &json!({ "rows": args.row.len() }), &text)?)
}
