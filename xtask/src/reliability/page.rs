//! Renders the figures as a page. Pure; a missing figure is an error, not a blank.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Formats the value at a JSON pointer. An integer gets thousands separators.
fn format_value_at(results: &Value, pointer: &str) -> Result<String> {
    let value = results
        .pointer(pointer)
        .with_context(|| format!("no figure {pointer}"))?;
    Ok(match value {
        Value::Number(number) if number.is_u64() => {
            with_thousands_separators(number.as_u64().unwrap_or(0))
        }
        Value::String(text) => text.clone(),
        other => other.to_string(),
    })
}

/// 1234567 as 1,234,567.
fn with_thousands_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Renders the reliability page by replacing each `{/pointer}` in the template with that value of
/// `results`. Fails if a run has missed its deliberately planted bug or has found problems, because
/// the page says otherwise.
pub(super) fn render(results: &Value) -> Result<String> {
    for pointer in PLANTED_BUG_RUNS {
        ensure!(
            format_value_at(results, &format!("/{pointer}/noticed"))? == "true",
            "not noticed: {pointer}"
        );
    }

    for run in LOSSLESS_RUNS {
        ensure!(
            format_value_at(results, &format!("/{run}/problems"))? == "0",
            "problems in the run {run}"
        );
    }

    let mut page = String::new();
    let mut rest = TEMPLATE;
    while let Some((before, after)) = rest.split_once("{/") {
        let (pointer, after) = after
            .split_once('}')
            .context("an open brace in the template")?;
        page.push_str(before);
        page.push_str(&format_value_at(results, &format!("/{pointer}"))?);
        rest = after;
    }

    page.push_str(rest);
    Ok(page)
}

/// Renders the page from the text of docs/reliability.json.
pub(crate) fn render_from_json(json: &str) -> Result<String> {
    render(&serde_json::from_str(json)?)
}

/// The runs that must have caught a planted bug.
const PLANTED_BUG_RUNS: [&str; 6] = [
    "power-no-syncs",
    "power-no-journal-syncs",
    "kills-plant",
    "calls-plant",
    "log-dirs-plant",
    "damage-plant",
];

/// The runs of which the page says that they lost nothing.
const LOSSLESS_RUNS: [&str; 9] = [
    "kills",
    "power",
    "calls",
    "log-dirs",
    "damage",
    "chaos",
    "chaos-tiered",
    "chaos-5-nodes",
    "chaos-growth",
];

const TEMPLATE: &str = "# Reliability, checked

All figures come from `cargo xtask full`, on {/date}, with {/machine}.
The checks share the machine with each other, so this page gives counts and no times.
[reliability.json](reliability.json) has all counts and seeds, and the planted bugs that the checks caught.
For every change, CI runs 1,400 trials on simulated disks, 30 kills, and [the contract's](contract.md) quick events.

## One node

| `cargo xtask crash …` | done | acknowledged records lost | commit |
|---|---|---|---|
| `trials` | {/trials/log/crashes} crashes of the log, {/trials/compaction/crashes} with compaction, {/trials/metadata/crashes} of the metadata log | 0 | {/commits/trials} |
| `kills` | {/kills/kills} kills, {/kills/records} records | 0 | {/commits/kills} |
| `power` | {/power/cuts} power cuts | 0 | {/commits/power} |
| `calls` | {/calls/faults} failed system calls | 0 | {/commits/calls} |
| `log-dirs` | {/log-dirs/faults} failed calls on one of two log directories | 0 | {/commits/log-dirs} |
| `damage` | {/damage/copies} damaged copies of a log directory | {/damage/known} without a report | {/commits/damage} |

- `trials` uses a simulated disk that loses, tears or reorders whatever was not synced. After random operations, faults
  and a crash, the log must match a model of what was promised. `--seed SEED` replays one trial.
- `kills` uses `kill -9` under load. Every record must be there once, at its acknowledged offset, and committed offsets must
  not go back.
- `power` clones the file system while the broker writes, and starts a second broker on the clone. It needs root.
- `calls` and `log-dirs` make each system call on a log directory fail in turn.
- `damage` truncates a file or flips one bit. The broker must serve everything, report the damage, or refuse to start
  and name the file.

## A cluster under faults

`cargo xtask full schedules` runs the rules of replication through a million seeded schedules of lost messages, crashes and
elections. It passed at commit {/commits/schedules}. The tests of that simulation must also catch planted bugs.

`cargo xtask chaos` kills, freezes, cuts off, stops and fills up the nodes of real clusters. It also makes an operator's mistakes:
wiped nodes, old copies and snapshots, and replaced or removed nodes. No acknowledged record was lost or reordered, and each transaction
was whole or absent. A run also fails if a kill, a freeze, an isolation or an orderly stop pauses a partition's writes for more than 15 seconds.

| cluster | minutes | steps with a fault | acknowledged records | committed transactions | records that the client wrote twice | commit |
|---|--:|--:|--:|--:|--:|---|
| three nodes | {/chaos/minutes} | {/chaos/steps} | {/chaos/records} | {/chaos/transactions/committed} | {/chaos/copies} | {/commits/chaos} |
| three nodes with tiered storage | {/chaos-tiered/minutes} | {/chaos-tiered/steps} | {/chaos-tiered/records} | {/chaos-tiered/transactions/committed} | {/chaos-tiered/copies} | {/commits/chaos-tiered} |
| five nodes with TLS | {/chaos-5-nodes/minutes} | {/chaos-5-nodes/steps} | {/chaos-5-nodes/records} | {/chaos-5-nodes/transactions/committed} | {/chaos-5-nodes/copies} | {/commits/chaos-tls} |
| three nodes that grow to six | {/chaos-growth/minutes} | {/chaos-growth/steps} | {/chaos-growth/records} | {/chaos-growth/transactions/committed} | {/chaos-growth/copies} | {/commits/chaos-growing} |

- librdkafka can write a record again after it takes a new producer epoch. The table counts these copies. Any other duplicate fails the run.
- These clusters have their disks in memory, so no fault loses unsynced writes. [The simulation](design/simulation.md) covers that.

## Known limits

- A power cut can take the record of how far the last two seconds of writes were durable. If the disk also damages those
  writes, they look torn. The node then logs a warning, and keeps their bytes in a `.torn` file. It cannot notice if they
  have vanished without a trace.
- Damage to the last entry of the metadata log looks like a torn write only if `durable-end` is damaged too, or out of date.
  That file is written without a sync of its own, so a power cut may take its last half minute.
- After a failed sync, the page cache may hold data that the disk does not have. Recovery on the same running kernel
  writes the end of a log again, but not that of a relaxed topic. After a disk error, restart the machine or unmount
  the file system. The simulated trials do so.
- No checksum covers the offset of a batch, so a read checks it against the neighbouring batches. In a compacted topic, a damaged
  offset that still fits into its gap goes unnoticed.
";
