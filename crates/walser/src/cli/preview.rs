//! The option `--dry-run` for commands that can drop waiting messages.

use clap::Args;

// A doc comment here would replace the help of each command.
#[derive(Args, Debug)]
pub(crate) struct WithDryRun<A: Args> {
    /// Change nothing, and list the consumers that could lose waiting messages through this command.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) args: A,
}
