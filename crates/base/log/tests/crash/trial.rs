//! A trial: a machine and a few lives of a process on it, each with random work on partitions that
//! share a log directory.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use env::sim::CrashLoss;
use log::{CleanupPolicy, Durability, Log, LogConfig, LogDir};
use records::{LeaderEpoch, Offset};
use uuid::Uuid;

use crate::check;
use crate::common::errors;
use crate::common::machine::{LOG_DIR, Machine, Stop};
use crate::common::work::Work;
use crate::damage::DurableEnds;
use crate::model::Model;
use crate::mutant::Mutant;

const LIVES: u64 = 2;
/// The number of steps in a life, and of additional steps for each partition after the first.
const STEPS: u64 = 30;
const STEPS_MORE: u64 = 10;
const PARTITIONS_MAX: u64 = 3;

/// Runs the trial of a seed. The error says what went wrong.
pub fn run(seed: u64, mutant: Mutant, verbose: bool) -> Result<Work, String> {
    let mut trial = Trial {
        machine: Machine::new(seed, mutant.lie(), verbose),
        mutant,
        parts: Vec::new(),
        topics: 0,
        counter: 0,
        pending_bytes: 0,
    };

    for n in 0..=trial.dice(PARTITIONS_MAX) {
        trial.topics += 1;
        // Two partitions of the same topic, and one of another.
        let (topic, number) = if n < 2 { ("t", n) } else { ("u.v-w", 0) };
        let topic = topic.to_owned();
        let number = i32::try_from(number).unwrap();
        let is_compacted = trial.dice(2) == 0;
        trial
            .parts
            .push(Part::new(topic, number, trial.topics, is_compacted));
    }

    trial
        .machine
        .work
        .count("partitions", trial.parts.len() as u64);
    for life in 0..LIVES {
        trial.note(|| format!("--- life {life}"));
        trial.plan_the_end();
        let ended = trial.live();
        if trial.was_fault(ended)? {
            trial.fenced()?;
        }
        trial.crash(life)?;
    }
    Ok(trial.machine.work)
}

/// A partition and its expected state.
pub struct Part {
    pub topic: String,
    pub number: i32,
    pub topic_id: u128,
    pub model: Model,
    /// The directory of an earlier topic with the same name may still exist.
    pub deleting: bool,
    /// A truncation to this offset may have been interrupted.
    pub cutting: Option<Offset>,
    /// A restart at this offset may have been interrupted.
    pub moving: Option<Offset>,
    /// Whether the topic is compacted, so that a follower's log has gaps.
    pub is_compacted: bool,
    /// The end up to which a checkpoint or the journal records that the log is durable.
    pub marked: Offset,
    /// The end up to which a second record says so, in another journal entry or in the catalogue.
    pub proven: Offset,
    /// Whether this life has committed anything to the journal.
    pub provable: bool,
    /// Whether the last append went into the journal.
    pub journaled: bool,
    /// The high watermark, which the log learns from its readers.
    pub high_watermark: Offset,
    /// The log end when the log was opened.
    pub opened_at: Offset,
    pub log: Option<Arc<Log>>,
}

impl Part {
    fn new(topic: String, number: i32, topic_id: u128, is_compacted: bool) -> Part {
        let model = Model::default();
        Part {
            topic,
            number,
            topic_id,
            model,
            deleting: false,
            cutting: None,
            moving: None,
            is_compacted,
            marked: Offset::ZERO,
            proven: Offset::ZERO,
            provable: false,
            journaled: false,
            high_watermark: Offset::ZERO,
            opened_at: Offset::ZERO,
            log: None,
        }
    }

    /// Updates the expected state after the log was restarted at another offset.
    pub fn moved_to(&mut self, start: Offset) {
        self.model.restart(start);
        self.high_watermark = start;
        self.marked = self.marked.min(start);
        self.proven = self.proven.min(start);
    }
}

pub struct Trial {
    machine: Machine,
    pub mutant: Mutant,
    pub parts: Vec<Part>,
    pub topics: u128,
    pub counter: u64,
    /// The approximate number of bytes that wait for the next journal commit.
    pub pending_bytes: usize,
}

/// Lets the steps of a trial use the machine directly, as in `self.dice(3)`.
impl Deref for Trial {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl DerefMut for Trial {
    fn deref_mut(&mut self) -> &mut Machine {
        &mut self.machine
    }
}

impl Trial {
    /// Checks a result. Errors are expected only if the machine has stopped, the disk was full or a
    /// fault was planned.
    pub fn ok<T, E: std::fmt::Display>(&self, result: Result<T, E>) -> Result<T, Stop> {
        result.map_err(|error| {
            let text = error.to_string();
            self.why(&text, text.contains("the disk has no room"))
        })
    }

    /// Plans what will end or disturb the next life.
    fn plan_the_end(&mut self) {
        let most = if self.dice(2) == 0 { 30 } else { 250 };
        let nth = 1 + self.dice(most);
        let disk = &self.sim.disk;
        match self.dice(16) {
            0..=8 => disk.stop_at(nth),
            9 => disk.fail_write(nth.min(60)),
            10 => disk.fail_sync(nth.min(60)),
            11 => disk.fail_change(nth),
            12 => self.squeeze(),
            _ => {}
        }
        self.perhaps_shorten_reads();
    }

    pub fn config(&self, n: usize) -> LogConfig {
        let compact = self.parts[n].is_compacted && self.mutant != Mutant::CutAtGap;
        LogConfig {
            segment_bytes: 700 + u32::try_from(self.dice(3000)).unwrap(),
            index_interval_bytes: 64 + u32::try_from(self.dice(400)).unwrap(),
            segment_ms: 50_000,
            retention_bytes: (self.dice(2) == 0).then(|| 1500 + self.dice(4000)),
            retention_ms: None,
            cleanup: CleanupPolicy {
                delete: true,
                compact,
            },
            file_delete_delay_ms: self.dice(2) * 1000,
            preallocate_bytes: u32::try_from(self.dice(2)).unwrap() * 256,
            checkpoint_index_bytes: 1 + u32::try_from(self.dice(900)).unwrap(),
            close_index_bytes: u32::try_from(self.dice(2) * self.dice(2000)).unwrap(),
            resume_point_bytes: u32::try_from(self.dice(300)).unwrap(),
            durability: if self.dice(4) == 0 {
                Durability::Relaxed
            } else {
                Durability::Fsync
            },
            ..LogConfig::default()
        }
    }

    pub fn log(&self, n: usize) -> Arc<Log> {
        self.parts[n].log.clone().unwrap()
    }

    fn open(&mut self) -> Result<LogDir, Stop> {
        for part in &mut self.parts {
            part.log = None;
        }

        let journal = self.journal_config();
        self.pending_bytes = 0;
        let dir = LogDir::open_with(&self.env, Path::new(LOG_DIR), 1, None, journal);
        if let Err(error) = &dir
            && self.squeezed
            && error.to_string().contains("no storage space")
        {
            // The start fails with this error, and nothing is running yet that could continue.
            return Err(Stop::Full);
        }

        let dir = self.ok(dir)?;
        if self.dice(2) == 0 {
            dir.set_reserve(Some(0));
        }

        for n in 0..self.parts.len() {
            if self.parts[n].deleting {
                let part = &self.parts[n];
                self.ok(dir.delete_partition(&part.topic, part.number))?;
                self.parts[n].deleting = false;
            }
            self.open_part(&dir, n)?;
        }
        Ok(dir)
    }

    pub fn open_part(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let config = self.config(n);
        let relaxed = config.durability == Durability::Relaxed;
        self.work.count("relaxed openings", u64::from(relaxed));
        let part = &self.parts[n];
        let id = Uuid::from_u128(part.topic_id);
        let log = self.ok(dir.open_log(&part.topic, part.number, id, config))?;
        let part = &mut self.parts[n];
        part.high_watermark = Offset::ZERO;
        part.opened_at = log.log_end();
        part.log = Some(log);
        part.journaled = false;
        Ok(())
    }

    /// Checks that every partition holds what was promised, and updates the models to what is
    /// there.
    fn recovered(&mut self) -> Result<(), String> {
        for part in &mut self.parts {
            let log = part.log.clone().unwrap();
            if let Some(start) = part.moving.take()
                && (log.log_start(), log.log_end()) == (start, start)
            {
                part.moved_to(start);
            }
            check::recovered(&log, &mut part.model)
                .map_err(|what| format!("{}-{}: {what}", part.topic, part.number))?;
            // The check has told the log that everything is committed.
            part.high_watermark = log.log_end();
        }
        Ok(())
    }

    /// Marks everything that was appended as acknowledged.
    pub fn all_acknowledged(&mut self) {
        for part in &mut self.parts {
            let end = part.log.as_ref().map(|log| log.log_end());
            part.model.acknowledged = end.unwrap_or(part.model.acknowledged);
            part.marked = part.model.acknowledged;
            part.proven = part.marked;
        }
    }

    /// Runs a life of the process, from its start until the process or the machine stops.
    fn live(&mut self) -> Result<(), Stop> {
        let dir = self.open()?;
        if self.squeezed {
            self.give_room(&dir);
        }

        self.recovered().map_err(Stop::Wrong)?;
        let mut dir = Some(dir);
        let done = self.steps(&mut dir);
        if let (Err(Stop::Fault), Some(dir)) = (&done, &dir) {
            // Periodic work continues. It may fail, but must not lose anything.
            dir.close_idle_logs();
            dir.close_idle_logs();
            let _ = dir.checkpoint();
        }
        done
    }

    fn steps(&mut self, at: &mut Option<LogDir>) -> Result<(), Stop> {
        for _ in 0..STEPS + STEPS_MORE * (self.parts.len() as u64 - 1) {
            let n = usize::try_from(self.dice(self.parts.len() as u64)).unwrap();
            let log = self.log(n);
            let before = log.segment_count();
            let Some(dir) = &*at else { return Ok(()) };
            if self.squeezed {
                self.step_without_room(dir, n)?;
                continue;
            }

            match self.dice(32) {
                30..=31 => self.commit_several(dir, n)?,
                26..=29 => self.transact(n)?,
                22..=24 => self.copy(n)?,
                25 if self.dice(3) == 0 => self.move_to(n)?,
                21 => self.fill_ahead(dir, n)?,
                0..=7 => self.append(n)?,
                8 => self.repeat(n)?,
                9 => self.sync(n)?,
                10..=11 => {
                    let end = self.commit(n)?;
                    self.committed(n, end);
                    if self.dice(3) == 0 {
                        self.prove(dir)?;
                    }
                }
                12 => self.checkpoint(dir)?,
                13 => self.retain(n)?,
                14 => self.advance(n)?,
                15 if self.dice(2) == 0 => self.truncate(n)?,
                16 => {
                    let epoch = LeaderEpoch(self.parts[n].model.epoch.0 + 1);
                    self.ok(log.begin_epoch(epoch))?;
                    self.parts[n].model.epoch = epoch;
                }
                17 if self.dice(2) == 0 => {
                    if let Some(dir) = at.take() {
                        *at = Some(self.restart(dir)?);
                    }
                }
                18 if self.dice(6) == 0 => self.recreate(dir, n)?,
                20 => self.stall(dir, n)?,
                19 => match self.dice(8) {
                    0..=2 => self.rest(dir)?,
                    3 => self.squeeze(),
                    _ => self.look(n)?,
                },
                _ => self.look(n)?,
            }

            if self.log(n).segment_count() > before {
                self.work.count("rolls", 1);
            }
        }
        Ok(())
    }

    /// Runs a step on a full or almost full disk. An operation that fails must have no effect.
    fn step_without_room(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        if self.dice(12) == 0 {
            self.give_room(dir);
            return Ok(());
        }

        let done = match self.dice(10) {
            9 => {
                // Logs that cannot be closed stay open. Those that were closed are opened again
                // once there is space.
                dir.close_idle_logs();
                dir.close_idle_logs();
                self.give_room(dir);
                return self.rested(dir);
            }
            0..=1 => self.append(n),
            2..=3 => self.copy(n),
            4 => self.sync(n),
            // The commit may sync the segment instead, so the journal does not know about it.
            5 => self.commit(n).map(|_| ()),
            6 => self.checkpoint(dir),
            7 => self.retain(n),
            _ => self.advance(n),
        };
        if self.dice(3) == 0 {
            dir.measure_space();
        }
        if !matches!(done, Err(Stop::Full)) {
            return done;
        }

        self.note(|| format!("{n}: refused"));
        self.work.count("refusals", 1);
        for n in 0..self.parts.len() {
            let log = self.log(n);
            self.promise(n, log.durable_end());
            let model = &mut self.parts[n].model;
            model.uncertain.clear();
            check::matches(&log, model, usize::MAX).map_err(Stop::Wrong)?;
        }
        Ok(())
    }

    /// Updates the marks after a commit. Ignores commits that may not have fit into one journal
    /// entry.
    pub fn committed(&mut self, n: usize, end: Offset) {
        let part = &mut self.parts[n];
        if part.journaled && self.pending_bytes < 4096 {
            part.marked = end;
            part.provable = true;
        }
        self.pending_bytes = 0;
    }

    pub fn promise(&mut self, n: usize, end: Offset) {
        let model = &mut self.parts[n].model;
        model.acknowledged = model.acknowledged.max(end);
    }

    fn restart(&mut self, dir: LogDir) -> Result<LogDir, Stop> {
        self.note(|| "clean restart".to_owned());
        self.ok(dir.close())?;
        self.all_acknowledged();
        drop(dir);

        let dir = self.open()?;
        if !dir.was_clean() {
            return Err(Stop::Wrong(
                "the log directory was closed cleanly, but the next start says otherwise"
                    .to_owned(),
            ));
        }

        self.recovered().map_err(Stop::Wrong)?;
        self.work.count("restarts", 1);
        Ok(dir)
    }

    /// After a fault, checks that durable records can still be read, and that nothing else is
    /// returned that was not written.
    fn fenced(&mut self) -> Result<(), String> {
        self.work.count("faults", 1);
        for part in &self.parts {
            // During a truncation or a deletion, the readable records are about to change.
            let is_changing = part.cutting.is_some() || part.moving.is_some() || part.deleting;
            let Some(log) = part.log.as_ref().filter(|_| !is_changing) else {
                continue;
            };
            check::durable(log, &part.model)
                .map_err(|what| format!("{}-{} after a fault: {what}", part.topic, part.number))?;
        }
        Ok(())
    }

    fn crash(&mut self, life: u64) -> Result<(), String> {
        let faults = self.sim.disk.faults_delivered();
        let lines = errors::take();
        let has_disk_worked = faults == 0 && !self.was_squeezed && !self.sim.disk.stopped();
        if let Some(line) = lines.first().filter(|_| has_disk_worked) {
            return Err(format!(
                "there is an ERROR line, but nothing failed: {line}"
            ));
        }

        let loss = self.loss(5);
        self.note(|| format!("crash, {loss:?}"));
        self.work.count("crashes", 1);
        let is_last = life + 1 == LIVES;
        let ends = if loss == CrashLoss::Nothing && has_disk_worked {
            DurableEnds::Current
        } else {
            DurableEnds::MaybeOutdated
        };

        let mut half_cut = Vec::new();
        for (n, part) in self.parts.iter_mut().enumerate() {
            part.log = None;
            part.provable = false;
            // Only the damage after the last life relies on this, and no power cut comes before it.
            if is_last && ends == DurableEnds::Current {
                part.marked = part.marked.max(part.model.acknowledged);
                part.proven = part.marked;
            }
            if loss == CrashLoss::Nothing {
                // The page cache survives the process, and so does every append that returned.
                let end = part.model.end();
                part.model.acknowledged = end.min(part.cutting.unwrap_or(Offset::MAX));
            }
            half_cut.extend(part.cutting.take().map(|_| n));
        }

        self.die(loss);
        if self.mutant == Mutant::TrustUnclean && self.env.disk.exists(Path::new(LOG_DIR)) {
            self.claim_rest().map_err(|error| error.to_string())?;
        }

        let damaged = matches!(self.mutant, Mutant::None | Mutant::CutAtDamage);
        if damaged && is_last && self.dice(2) == 0 && !self.is_changing() {
            self.damage(ends)?;
        }

        self.note(|| self.files());
        let ends: Vec<Offset> = self.parts.iter().map(|part| part.model.end()).collect();
        let dir = self.open().map_err(|stop| stop.describe("recovery"))?;
        self.recovered()
            .map_err(|what| format!("{what} ({})", self.files()))?;

        let cut = self
            .parts
            .iter()
            .zip(ends)
            .any(|(part, before)| part.model.end() < before);
        self.work.count("cuts", u64::from(cut));
        // Crash again, because recovery itself must leave a state that survives.
        for n in half_cut {
            // Records that an unfinished truncation removed may come back while nothing follows
            // them, but not after newer records.
            let written = self.append(n).and_then(|()| self.ok(self.log(n).sync()));
            let end = written.map_err(|stop| stop.describe("an append after a truncation"))?;
            self.promise(n, end);
        }

        drop(dir);
        self.note(|| self.files());
        self.die(CrashLoss::Everything);
        self.note(|| self.files());

        let dir = self
            .open()
            .map_err(|stop| stop.describe("second recovery"))?;
        self.recovered()
            .map_err(|what| format!("second crash: {what} ({})", self.files()))?;
        drop(dir);
        self.die(CrashLoss::Nothing);
        match errors::take().into_iter().next() {
            Some(line) => Err(format!(
                "there is an ERROR line, but nothing was damaged: {line}"
            )),
            None => Ok(()),
        }
    }

    fn is_changing(&self) -> bool {
        self.parts
            .iter()
            .any(|part| part.deleting || part.moving.is_some())
    }

    fn files(&self) -> String {
        let mut sizes = Vec::new();
        for part in &self.parts {
            let dir = Path::new(LOG_DIR).join(format!("{}-{}", part.topic, part.number));
            for entry in self.env.disk.read_dir(&dir).unwrap_or_default() {
                let file = self.env.disk.open(&dir.join(&entry.name), OpenMode::Read);
                let len = file.and_then(|file| file.len()).unwrap_or(0);
                sizes.push(format!(
                    "{}-{}/{} {len}",
                    part.topic, part.number, entry.name
                ));
            }
        }
        sizes.join(", ")
    }
}
