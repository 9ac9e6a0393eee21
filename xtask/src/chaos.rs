//! `cargo xtask chaos`: a cluster of real processes under faults, and the check of everything its clients saw.
//!
//! Owns the sizes of its runs. The programs are in `compat/faults/chaos`. They write their figures as JSON to `target/reliability`.

use std::process::ExitCode;

use anyhow::Result;

use crate::ci::words;
use crate::python;

/// Each run in its full size. The simulation tries many more orders of faults, so these need only cover real clients and kernels.
/// `--plant` proves that the check sees a fault.
const FULL: [&str; 12] = [
    "--minutes 20 --rate 100 --join all",
    "--minutes 20 --rate 100 --join first --tiered",
    "--minutes 30 --rate 100 --join first --nodes 5 --tls",
    "--minutes 10 --rate 100 --join all --grow-to 6",
    "--minutes 0.2 --only kill --plant lost-partition",
    "--minutes 0.2 --only kill --plant changed-replica",
    "--minutes 0.2 --only kill --plant changed-ack",
    "--minutes 0.2 --only kill --plant changed-read",
    "--minutes 0.2 --only kill --plant changed-outcome",
    "--minutes 0.2 --only kill --plant returned-key",
    "--minutes 0.2 --only kill --plant doubled-leg",
    "--minutes 0.2 --only kill --plant no-heal",
];

/// Runs the verb.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    python::build_and_run("compat/faults/chaos/run.py", arguments, &["--binary", "--kafka", "--self-test"])
}

/// Runs everything in its full size.
pub(crate) fn full() -> Result<ExitCode> {
    for line in FULL {
        println!("-- cargo xtask chaos {line}");
        let code = run(&words(line))?;
        if code != ExitCode::SUCCESS {
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}
