//! The options `--yes` and `--dry-run` for commands that can drop waiting messages.

use clap::Args;

/// What a command does if messages wait.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct LossConsent {
    /// Go on although waiting messages can be dropped. Without this option, the command lists their
    /// consumers and asks.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Change nothing, and list the consumers that could lose waiting messages through this
    /// command.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

// A doc comment here would replace the help of each command.
#[derive(Args, Debug)]
pub(crate) struct WithConsent<A: Args> {
    #[command(flatten)]
    pub(crate) consent: LossConsent,
    #[command(flatten)]
    pub(crate) args: A,
}
