//! Checks that a build gets the same variables from a verb as from a shell.

use std::path::Path;
use std::process::Command;

#[test]
fn a_build_does_not_inherit_the_variables_of_cargo_run() {
    let output = Command::new(env!("CARGO_BIN_EXE_xtask"))
        // Its first check starts cargo. The second fails without git, which ends the run.
        .arg("ci")
        .env_clear()
        .env(
            "PATH",
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/bin"),
        )
        .envs(["CARGO_MANIFEST_DIR", "CARGO_PKG_NAME", "CARGO_INCREMENTAL"].map(|name| (name, "0")))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let passed: Vec<_> = said
        .lines()
        .filter(|line| line.starts_with("CARGO_"))
        .collect();
    assert_eq!(passed, ["CARGO_INCREMENTAL=0"], "{said}");
}
