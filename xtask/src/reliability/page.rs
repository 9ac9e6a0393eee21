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
    let mut page = String::new();
    let mut rest = TEMPLATE;
    while let Some((before, after)) = rest.split_once("{/") {
        let (place, after) = after.split_once('}').context("an open brace in the template")?;
        page.push_str(before);
        page.push_str(&figure(figures, &format!("/{place}"))?);
        rest = after;
    }
    page.push_str(rest);
    if let Some(chaos) = figures.get("chaos") {
        page.push_str(&cluster(chaos)?);
    }
    if let Some(runs) = figures.get("mistakes").and_then(Value::as_array) {
        page.push_str(&mistakes(runs)?);
    }
    page.push_str("\n## Planted bugs\n\nA check is trusted once it has caught a planted bug. Each of these bugs was planted, and caught:\n\n");
    page.push_str("| planted bug | caught |\n|---|---|\n");
    let planted = figures.pointer("/trials/planted").and_then(Value::as_array);
    for bug in planted.context("no planted bugs")? {
        let (name, trial) = (figure(bug, "/bug")?, figure(bug, "/noticed by trial")?);
        page.push_str(&format!("| {name} | by simulated trial {trial} |\n"));
    }
    for (name, place) in [
        ("no sync at all, then a power cut", "/power-no-syncs"),
        ("no sync of the journal, then a power cut", "/power-no-journal-syncs"),
    ] {
        let cuts = figure(figures, &format!("{place}/cuts"))?;
        ensure!(figure(figures, &format!("{place}/noticed"))? == "true", "not noticed: {name}");
        page.push_str(&format!("| {name} | at cut {cuts} |\n"));
    }
    for (name, place) in [
        ("the end of a log and the journal removed after kill -9", "/kills-plant/noticed"),
        ("logs and journal emptied after failing system calls", "/calls-plant/noticed"),
        ("both log directories fail instead of one", "/log-dirs-plant/noticed"),
        ("no scrubbing, so damaged records are served", "/damage-plant/noticed"),
    ] {
        ensure!(figure(figures, place)? == "true", "this was not noticed: {name}");
        page.push_str(&format!("| {name} | by a reader of all records |\n"));
    }
    page.push_str("\n## Damaged files\n\n| file | damaged copies, and the outcome |\n|---|---|\n");
    let kinds = figures.pointer("/damage/kinds").and_then(Value::as_object);
    for (kind, outcomes) in kinds.context("no damaged files")? {
        let outcomes = outcomes.as_object().context("no outcomes")?;
        let outcomes: Vec<String> =
            outcomes.iter().map(|(outcome, count)| format!("{count} {outcome}")).collect();
        page.push_str(&format!("| `{kind}` | {} |\n", outcomes.join(", ")));
    }
    page.push_str(LEGEND);
    Ok(page)
}

const MISTAKES: &str = "
## A cluster under its operator's mistakes

Besides these faults, `cargo xtask chaos` wipes nodes, restores old copies and snapshots, replaces and removes nodes, and
kills all while one stays off. In the runs below, no acknowledged record was lost, duplicated or reordered. Each transaction
was whole or absent, and no deleted key returned. The disks are in memory, so no fault loses unsynced writes. The runs
share their machine, so the table has no times.

| nodes | TLS | minutes | seed | steps | acknowledged records | committed transactions | commit |
|---|---|---|---|---|---|---|---|
";

/// The section about the runs with three and five nodes.
fn mistakes(runs: &[Value]) -> Result<String> {
    let mut text = MISTAKES.to_owned();
    for run in runs {
        ensure!(figure(run, "/problems")? == "0", "a run of the cluster found problems");
        let places = "/nodes /tls /minutes /seed /steps /records /transactions/committed /commit";
        let cells: Result<Vec<String>> = places.split(' ').map(|it| figure(run, it)).collect();
        text.push_str(&format!("| {} |\n", cells?.join(" | ")));
    }
    Ok(text)
}

/// The section about a cluster under faults.
fn cluster(chaos: &Value) -> Result<String> {
    ensure!(figure(chaos, "/problems")? == "0", "the run of the cluster found problems");
    let mut text = format!(
        "\n## A cluster under faults\n\n{} nodes ran for {} minutes with seed {}. Nodes were killed, frozen, cut off, stopped \
         and filled up in {} steps,\nalone and together. Clients wrote {} acknowledged records and committed {} offsets. None \
         was lost, duplicated or reordered,\nall readers saw the same records, and the replicas agreed at the end.\n\
         Measured with `cargo xtask chaos` on {}, commit {}, {}.\nEach of three producers had `--rate {}`, and the \
         nodes' disks were in memory.\n\n| no writes in some partition after | times | median | p99 | longest |\n\
         |---|---|---|---|---|\n",
        figure(chaos, "/nodes")?,
        figure(chaos, "/minutes")?,
        figure(chaos, "/seed")?,
        figure(chaos, "/steps")?,
        figure(chaos, "/records")?,
        figure(chaos, "/commits")?,
        figure(chaos, "/date")?,
        figure(chaos, "/commit")?,
        figure(chaos, "/machine")?,
        figure(chaos, "/rate")?,
    );
    for (name, kind) in [
        ("kill -9 of a node", "kill"),
        ("a frozen node", "freeze"),
        ("a node cut off from the others", "isolation"),
        ("an orderly stop", "stop"),
    ] {
        let of = |what: &str| figure(chaos, &format!("/pauses/{kind}/{what}"));
        text.push_str(&format!(
            "| {name} | {} | {} ms | {} ms | {} ms |\n",
            of("count")?,
            of("median_ms")?,
            of("p99_ms")?,
            of("max_ms")?,
        ));
    }
    Ok(text)
}

const TEMPLATE: &str = "# Reliability, checked

Generated from {/how}, on {/date}, commit {/commit}, {/machine}. The raw figures are in
[reliability.json](reliability.json). For every change, CI runs 1,400 trials on simulated disks, 30 kills,
50,000 schedules of replication, and a cluster under faults for two minutes. `cargo xtask full` runs all of it.
Other work on the machine makes the times longer.

| check | done | acknowledged records lost |
|---|---|---|
| crashes of the log on a simulated disk | {/trials/log/crashes} crashes in {/trials/log/trials} trials, {/trials/log/appends} appends, {/trials/log/faults} faults and {/trials/log/stalled syncs} stalls of the disk | 0 |
| crashes of compaction on a simulated disk | {/trials/compaction/crashes} crashes in {/trials/compaction/trials} trials, {/trials/compaction/crashes in compaction} of them during one of {/trials/compaction/compactions} compactions, {/trials/compaction/faults} faults and {/trials/compaction/stalled syncs} stalls of the disk, {/trials/compaction/stalled reads} readers that were behind | 0 |
| crashes of the metadata log on a simulated disk | {/trials/metadata/crashes} | 0 |
| kill -9 of the release binary under load | {/kills/kills} kills, {/kills/records} records, {/kills/commits} committed offsets | 0 |
| power cut while the broker writes | {/power/cuts} cuts, up to {/power/records} records | 0 |
| EIO or ENOSPC at each system call | {/calls/faults} faults at {/calls/calls} calls | 0 |
| EIO at each system call on one of two log directories | {/log-dirs/faults} faults at {/log-dirs/calls} calls | 0, and none refused in the other |
| truncated files and flipped bits | {/damage/copies} damaged copies of a log directory, {/trials/log/damages} on the simulated disk | {/damage/known} without a report; see below |

A check that loses one record fails, and then this page is not written.

| from the start of the process to the first answer | median | longest |
|---|---|---|
| after kill -9 under load ({/kills/restarts} restarts) | {/kills/restart_ms_median} ms | {/kills/restart_ms_max} ms |
| after a power cut | {/power/restart_ms_median} ms | {/power/restart_ms_max} ms |

## What each check does

**Simulated disk.** A disk in memory keeps what was synced. It loses, tears or reorders everything else, file names
included. Up to three partitions share a journal. Each trial runs random appends, syncs, checkpoints, truncations,
deletions, closings and restarts. A random write stops the trial, or a fault disturbs it: a failing write, sync or
rename, a full disk, a short read. Then the machine crashes, and the log is compared with a model of what was
promised, twice in a row. Syncs, checkpoints and cold reads may stall while other work goes on, and the machine may
crash before they end. `cargo xtask crash trials --trials N --from SEED` runs more, `--seed SEED` replays one.

**Simulated disk, compaction.** The same with compacted partitions beside others. After any sequence of appends,
transactions, compactions, truncations, faults, stalls and crashes, the latest value of each key is there, and the
offsets are in order. A reader that was behind has seen every record that is left, even if its read stalled while
the segment was compacted. `cargo xtask crash trials --only compaction` runs these trials alone, and `--seed SEED`
replays one.

**Simulated replication.** The rules of leaders and followers run through seeded schedules of delayed, lost and repeated
messages, crashes, lost disks, elections and changed settings. The schedules have to catch eight planted bugs, such as a
leader that acknowledges alone, or a deposed controller that is obeyed. `cargo xtask full schedules` runs a million.

**kill -9.** Producers, a consumer group and a reader keep running while the broker is killed and started again.
Every record is there once, in order, at its acknowledged offset. Committed offsets never go back. `cargo xtask crash
kills --cycles N`.

**Power cut.** The log directory is on a file system in a file. That file is cloned in one step while the broker
writes, and a second broker starts on the clone. `cargo xtask crash power --cycles N` (needs root and loop devices).

**Failing system calls.** A library between the broker and the operating system makes the n-th call on the log
directory fail, for every n in the short life of a broker. The broker never panics. After a restart, everything it
acknowledged is there. `cargo xtask crash calls`; with two log directories, one of which fails, `cargo xtask crash
log-dirs`.

**Damaged files.** One file of a stopped or killed broker loses its end or has one bit flipped. The broker serves
everything, or refuses to start and names the file, or logs an ERROR. `cargo xtask crash damage`.
";

const LEGEND: &str = "
*served*: every record is there. *refused*: the broker does not start, and names the file. *reported*: records are
missing, and an ERROR says so. *seen by the reader*: a fetch of the damaged records gets a storage error. *known gap*:
nothing detects it; `compat/crash/damage.py` gives the reason beside the kind of file.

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
- The hour of faults shared two cores with builds, at a load average of 12 to 24.
  [The cluster benchmark](benchmarks/cluster.md) has pauses after kill -9 on an idle machine.
- The offset and the leader epoch of a batch are not covered by its checksum.
";
