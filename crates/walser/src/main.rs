//! The `walser` binary: the command line. The library beside it starts and stops a broker.
//!
//! Data goes to standard output, messages to standard error. Colour and progress bars appear only
//! on a terminal. [`failure`] reports errors, with an exit code for each kind.

mod cli;
mod descriptors;
mod failure;
mod hints;
mod logging;
mod output;
mod units;
mod verbs;

use std::process::ExitCode;

use clap::Parser;

use crate::cli::top_level::{Cli, Verb};
use crate::failure::Failure;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| hints::add_tip(error).exit());
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Sets up logging, with a default level that depends on the command, and runs the command.
fn run(cli: Cli) -> Result<(), Failure> {
    let default_level = match &cli.verb {
        Verb::Start(_) => "info",
        #[cfg(feature = "outbox")]
        Verb::Outbox(_) => "warn,walser_outbox=info",
        Verb::Quickstart(_) => "off",
        _ => "warn",
    };

    let filter = cli
        .log_level
        .as_deref()
        .map(units::normalize_log_filter)
        .transpose();
    logging::init(filter.map_err(Failure::usage)?.as_deref(), default_level)?;
    match cli.verb {
        Verb::Quickstart(args) => verbs::quickstart::run(&args),
        Verb::Start(args) => verbs::start::run(&args),
        Verb::Topic(verb) => verbs::block_on_command(verbs::topic::run(verb)),
        Verb::Message(verb) => verbs::block_on_command(verbs::message::run(verb)),
        Verb::Backlog(args) => verbs::block_on_command(verbs::insight::run_backlog(args)),
        Verb::Route(args) => verbs::block_on_command(verbs::insight::run_route(args)),
        Verb::Connection(verb) => verbs::block_on_command(verbs::insight::run_connection(verb)),
        #[cfg(feature = "registry")]
        Verb::Schema(verb) => verbs::block_on_command(verbs::schema::run(verb)),
        Verb::Dlq(verb) => verbs::block_on_command(verbs::dlq::run(verb)),
        Verb::Group(verb) => verbs::block_on_command(verbs::group::run(verb)),
        Verb::Protocol(verb) => verbs::block_on_command(verbs::protocols::run(verb)),
        Verb::User(verb) => verbs::block_on_command(verbs::user::run(verb)),
        Verb::Acl(verb) => verbs::block_on_command(verbs::acl::run(verb)),
        Verb::Quota(verb) => verbs::block_on_command(verbs::quota::run(verb)),
        Verb::Cert(verb) => verbs::cert::run(verb),
        Verb::Cluster(verb) => verbs::block_on_command(verbs::cluster::run(verb)),
        Verb::Config(verb) => verbs::block_on_command(verbs::config::run(verb)),
        Verb::Top(args) => verbs::block_on_command(verbs::top::run(&args)),
        Verb::Bench(verb) => verbs::block_on_command(verbs::bench::run(verb)),
        #[cfg(feature = "export")]
        Verb::Export(args) => verbs::block_on_command(verbs::export::run(&args)),
        #[cfg(feature = "outbox")]
        Verb::Outbox(verb) => verbs::block_on_command(verbs::outbox::run(verb)),
        #[cfg(feature = "mirror")]
        Verb::Mirror(verb) => verbs::block_on_command(verbs::mirror::run(verb)),
        Verb::Backup(verb) => verbs::backup::run(&verb),
        Verb::Import(args) => verbs::import::run(&args),
        Verb::Dump(args) => verbs::dump::run(&args),
        Verb::Completions(args) => verbs::reference::print_completions(&args),
        Verb::Man(args) => verbs::reference::generate_man_pages(&args),
        Verb::Docs(args) => verbs::reference::write_guide_pages(&args),
    }
}
