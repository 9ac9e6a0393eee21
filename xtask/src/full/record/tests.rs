//! The page keeps what was written into it.

use super::*;

fn run(passed: bool) -> Run {
    Run {
        passed,
        commit: "0123abcd+".to_owned(),
        ended_at: "2026-01-31 23:59".to_owned(),
        seconds: 7,
    }
}

#[test]
fn a_page_is_read_back_also_with_other_line_ends() {
    let runs = Runs::from([("a".to_owned(), run(true)), ("c".to_owned(), run(false))]);
    let page = render(&["a", "b", "c"], &runs);

    assert!(page.contains("| b | no record |"), "{page}");
    assert_eq!(parse(&page).unwrap(), runs);
    assert_eq!(parse(&page.replace('\n', "\r\n")).unwrap(), runs);
}

#[test]
fn only_a_clean_pass_has_a_commit() {
    let on = |commit: &str, passed| Run {
        commit: commit.to_owned(),
        ..run(passed)
    };
    let runs = Runs::from([
        ("clean".to_owned(), on("aaaa", true)),
        ("changed".to_owned(), on("aaaa+", true)),
        ("failed".to_owned(), on("aaaa", false)),
    ]);

    assert_eq!(passed_commit(&runs, "clean").unwrap(), "aaaa");
    for name in ["changed", "failed", "missing"] {
        let error = passed_commit(&runs, name).unwrap_err().to_string();
        assert!(error.starts_with(name), "{error}");
    }
}

#[test]
fn a_wrong_row_is_named() {
    for row in [
        "<<<<<<< HEAD",
        "| a | fine | 1 | 2 | 3 |",
        "| a | passed | 1 | 2 | long |",
    ] {
        let error = parse(&format!("{PAGE_HEADER}{row}\n"))
            .unwrap_err()
            .to_string();
        assert!(error.contains(row), "{error}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn runs_side_by_side_keep_each_other() {
    let root = std::env::temp_dir().join(format!("xtask-record-{}", std::process::id()));
    std::fs::create_dir_all(root.join("docs")).unwrap();
    let checks = ["a", "b", "c", "d", "e", "f"];

    std::thread::scope(|scope| {
        for name in &checks {
            scope.spawn(|| add(&root, &checks, name, run(true)).unwrap());
        }
    });

    assert_eq!(Vec::from_iter(read(&root).unwrap().into_keys()), checks);
    std::fs::remove_dir_all(root).unwrap();
}
