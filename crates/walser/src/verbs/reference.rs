//! Completions, man pages and the generated pages of the guide, all made from the command-line
//! definitions and the list of settings.

mod pages;

#[cfg(test)]
mod tests;

use std::path::Path;

use clap::CommandFactory;
use env::{Disk, Env};

use crate::cli::top_level::Cli;
use crate::cli::{CompletionsArgs, DocsArgs, ManArgs};
use crate::failure::Failure;
use crate::output;

pub(crate) fn print_completions(args: &CompletionsArgs) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "walser", &mut script);
    Ok(output::print(&String::from_utf8_lossy(&script))?)
}

/// Prints the main man page, or writes a man page for every command into `args.dir`.
pub(crate) fn generate_man_pages(args: &ManArgs) -> Result<(), Failure> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let Some(dir) = &args.dir else {
        return Ok(output::print(&String::from_utf8_lossy(&man_page(
            &command, "walser",
        )?))?);
    };
    let disk = Env::system().disk;
    disk.create_dir_all(dir)?;
    write_man_pages(&*disk, dir, &command, "walser")
}

/// Writes the man page of `command` into `dir`, and those of its visible subcommands.
fn write_man_pages(
    disk: &dyn Disk,
    dir: &Path,
    command: &clap::Command,
    name: &str,
) -> Result<(), Failure> {
    disk.replace(&dir.join(format!("{name}.1")), &man_page(command, name)?)?;
    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        write_man_pages(
            disk,
            dir,
            subcommand,
            &format!("{name}-{}", subcommand.get_name()),
        )?;
    }
    Ok(())
}

fn man_page(command: &clap::Command, name: &str) -> Result<Vec<u8>, Failure> {
    let mut page = Vec::new();
    // clap keeps names for the life of the process. There are two dozen of them.
    let command = command.clone().name(name.to_owned());
    clap_mangen::Man::new(command).render(&mut page)?;
    Ok(page)
}

/// Writes the generated reference pages of the user guide into the directory `--write`.
pub(crate) fn write_guide_pages(args: &DocsArgs) -> Result<(), Failure> {
    let disk = Env::system().disk;
    disk.create_dir_all(&args.write)?;
    for (name, page) in pages::all_pages() {
        disk.replace(&args.write.join(name), page.as_bytes())?;
    }
    Ok(())
}
