//! The option `--dry-run` for commands that can drop waiting messages.

use clap::Args;

// A doc comment here would replace the help of each command.
#[derive(Args, Debug)]
pub(crate) struct WithDryRun<A: Args> {
    /// Only list the consumers whose waiting messages this can drop.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) args: A,
}
