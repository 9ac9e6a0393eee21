//! Which checks run, and what the run says in the end.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{Step, run, run_one, summarize};

#[test]
fn a_failed_check_fails_the_run_and_stops_it_only_if_told() {
    static RAN: AtomicUsize = AtomicUsize::new(0);
    fn passes() -> anyhow::Result<ExitCode> {
        RAN.fetch_add(1, Relaxed);
        Ok(ExitCode::SUCCESS)
    }
    let good = Step {
        name: "good",
        description: "",
        required_programs: &[],
        run: passes,
    };
    let code = Step {
        name: "code",
        description: "",
        required_programs: &[],
        run: || Ok(ExitCode::FAILURE),
    };
    let error = Step {
        name: "error",
        description: "",
        required_programs: &[],
        run: || anyhow::bail!("broken"),
    };
    let steps = [&good, &code, &error, &good];

    let said = summarize(&steps.map(run_one), 4)
        .expect_err("two have failed")
        .to_string();
    assert_eq!(said, "failed: code, error");
    assert_eq!(RAN.swap(0, Relaxed), 2);

    let said = run(&steps).expect_err("one has failed").to_string();
    assert_eq!(said, "failed: code");
    assert_eq!(RAN.swap(0, Relaxed), 1);

    run(&[&good]).expect("all have passed");
}
