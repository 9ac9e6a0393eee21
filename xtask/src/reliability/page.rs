//! Renders the figures as a page. Pure; a missing figure is an error, not a blank.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The figure at a JSON pointer, as text.
fn figure(figures: &Value, place: &str) -> Result<String> {
    let found = figures.pointer(place).with_context(|| format!("no figure {place}"))?;
    Ok(match found {
        Value::Number(number) if number.is_u64() => grouped(number.as_u64().unwrap_or(0)),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    })
}

/// 1234567 as 1,234,567.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Renders the page; `{/place}` in the template is a JSON pointer to a figure.
pub(super) fn render(figures: &Value) -> Result<String> {
    for place in PLANTED {
        ensure!(figure(figures, &format!("/{place}/noticed"))? == "true", "not noticed: {place}");
    }

    for place in ["/chaos/problems", "/mistakes/0/problems", "/mistakes/1/problems"] {
        ensure!(figure(figures, place)? == "0", "a run of the cluster found problems: {place}");
    }

    let mut page = String::new();
    let mut rest = TEMPLATE;
    while let Some((before, after)) = rest.split_once("{/") {
        let (place, after) = after.split_once('}').context("an open brace in the template")?;
        page.push_str(before);
        page.push_str(&figure(figures, &format!("/{place}"))?);
        rest = after;
    }

    page.push_str(rest);
    Ok(page)
}

/// The runs that must have caught a planted bug.
const PLANTED: [&str; 6] = [
    "power-no-syncs",
    "power-no-journal-syncs",
    "kills-plant",
    "calls-plant",
    "log-dirs-plant",
    "damage-plant",
];

const TEMPLATE: &str = "# Reliability, checked

The figures for one node come from {/how}, on {/date}, commit {/commit}, {/machine}.
[reliability.json](reliability.json) has all counts and seeds, and the planted bugs that the checks caught.
For every change, CI runs 1,400 trials on simulated disks, 30 kills, and [the contract's](contract.md) quick events.

## One node

| `cargo xtask crash …` | done | acknowledged records lost |
|---|---|---|
| `trials` | {/trials/log/crashes} crashes of the log, {/trials/compaction/crashes} with compaction, {/trials/metadata/crashes} of the metadata log | 0 |
| `kills` | {/kills/kills} kills, {/kills/records} records | 0 |
| `power` | {/power/cuts} power cuts | 0 |
| `calls` | {/calls/faults} failed system calls | 0 |
| `log-dirs` | {/log-dirs/faults} failed calls on one of two log directories | 0 |
| `damage` | {/damage/copies} damaged copies of a log directory | {/damage/known} without a report |

- `trials` uses a simulated disk that loses, tears or reorders whatever was not synced. After random operations, faults
  and a crash, the log must match a model of what was promised. `--seed SEED` replays one trial.
- `kills` uses `kill -9` under load. Every record must be there once, at its acknowledged offset, and committed offsets must
  not go back. The first answer after a restart took {/kills/restart_ms_median} ms in the median, and at most {/kills/restart_ms_max} ms.
- `power` clones the file system while the broker writes, and starts a second broker on the clone. It needs root.
- `calls` and `log-dirs` make each system call on a log directory fail in turn.
- `damage` truncates a file or flips one bit. The broker must serve everything, report the damage, or refuse to start
  and name the file.

## A cluster under faults

`cargo xtask full schedules` runs the rules of replication through a million seeded schedules of lost messages, crashes and
elections. The schedules must catch eight planted bugs.

`cargo xtask chaos` killed, froze, cut off, stopped and filled up {/chaos/nodes} nodes for {/chaos/minutes} minutes. None of {/chaos/records}
acknowledged records was lost, duplicated or reordered. Measured on {/chaos/date}, commit {/chaos/commit}, {/chaos/machine}.
Builds shared the machine, at a load average of 12 to 24.

| no writes in some partition after | times | median, ms | p99 | longest |
|---|---|---|---|---|
| a kill | {/chaos/pauses/kill/count} | {/chaos/pauses/kill/median_ms} | {/chaos/pauses/kill/p99_ms} | {/chaos/pauses/kill/max_ms} |
| a freeze | {/chaos/pauses/freeze/count} | {/chaos/pauses/freeze/median_ms} | {/chaos/pauses/freeze/p99_ms} | {/chaos/pauses/freeze/max_ms} |
| an isolation | {/chaos/pauses/isolation/count} | {/chaos/pauses/isolation/median_ms} | {/chaos/pauses/isolation/p99_ms} | {/chaos/pauses/isolation/max_ms} |
| an orderly stop | {/chaos/pauses/stop/count} | {/chaos/pauses/stop/median_ms} | {/chaos/pauses/stop/p99_ms} | {/chaos/pauses/stop/max_ms} |

Two further runs added an operator's mistakes: wiped nodes, old copies and snapshots, and replaced or removed nodes.
They lost nothing either, and each transaction was whole or absent. All these clusters had their disks in memory, so no
fault lost unsynced writes.

| nodes | minutes | acknowledged records | transactions | commit |
|---|---|---|---|---|
| {/mistakes/0/nodes} | {/mistakes/0/minutes} | {/mistakes/0/records} | {/mistakes/0/transactions/committed} | {/mistakes/0/commit} |
| {/mistakes/1/nodes} | {/mistakes/1/minutes} | {/mistakes/1/records} | {/mistakes/1/transactions/committed} | {/mistakes/1/commit} |

## Known limits

- Damage to the last entry of the journal looks like an entry that a power cut has torn, until another entry follows:
  with the next commit, or one to two seconds after the last one. So does a journal file that lost its end together
  with that entry. Records that were only in these entries are lost without an ERROR.
- Damage to the last entry of the metadata log looks the same only if `durable-end` is damaged too, or out of date.
  That file is written without a sync of its own, so a power cut may take its last half minute.
- Appends that are too large for the journal are synced in their segment. The journal records how far they are synced
  one to two seconds after the last of them, every ten seconds while there are more, and every 16 MiB of a partition.
  Damage to later appends looks like a torn end at the next start, and is truncated.
- After a failed sync, the page cache may hold data that the disk does not have. Recovery on the same running kernel
  writes the end of a log again, but not that of a relaxed topic. After a disk error, restart the machine or unmount
  the file system. The simulated trials do so.
- The offset and the leader epoch of a batch are not covered by its checksum.
";
