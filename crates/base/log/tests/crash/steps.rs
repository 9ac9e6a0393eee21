//! The steps of a life. Each is an operation on a partition, after which the model is updated.

use std::time::Duration;

use log::{AppendOrigin, LogDir, TransactionMarker};
use records::{Codec, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, sequence};

use crate::check;
use crate::common::committed::produce;
use crate::common::machine::Stop;
use crate::model::{Appended, Kind, Model, Sequenced};
use crate::mutant::Mutant;
use crate::trial::Trial;

impl Trial {
    fn producer(&self, n: usize) -> Option<Sequenced> {
        let id @ 0..=3 = self.dice(6) else {
            return None;
        };
        let id = i64::try_from(id).unwrap();
        let last = self.parts[n].model.of_producer(id).next_back();
        Some(
            match last.and_then(|batch| batch.producer.map(|by| (by, batch.span))) {
                None => Sequenced {
                    id,
                    epoch: 0,
                    sequence: 0,
                },
                Some((by, _)) if self.dice(12) == 0 => Sequenced {
                    id,
                    epoch: by.epoch + 1,
                    sequence: 0,
                },
                Some((by, span)) => Sequenced {
                    sequence: sequence::add(by.sequence, span),
                    ..by
                },
            },
        )
    }

    /// A batch with up to four records.
    fn batch(&mut self, base: Offset, epoch: LeaderEpoch, producer: Option<Sequenced>) -> Appended {
        let span = 1 + i32::try_from(self.dice(4)).unwrap();
        let now = self.env.clock.wall_ms();
        self.sim
            .clock
            .advance(Duration::from_millis(self.dice(3000)));
        let values = Vec::new();
        let timestamps = Vec::new();
        let deltas = (0..span).collect();
        let kind = Kind::Plain;

        let mut batch = Appended {
            base,
            span,
            deltas,
            values,
            timestamps,
            epoch,
            producer,
            kind,
        };
        for _ in 0..span {
            self.counter += 1;
            let width = usize::try_from(self.dice(120)).unwrap();
            batch.values.push(format!("{:0>width$}", self.counter));
            let jitter = i64::try_from(self.dice(2000)).unwrap() - 1000;
            batch.timestamps.push(Timestamp(now + jitter));
        }
        batch
    }

    fn codec(&self) -> Codec {
        if self.dice(4) == 0 {
            Codec::Lz4
        } else {
            Codec::None
        }
    }

    pub fn append(&mut self, n: usize) -> Result<(), Stop> {
        let producer = self.producer(n);
        let Model { epoch, .. } = self.parts[n].model;
        let batch = self.batch(self.parts[n].model.end(), epoch, producer);
        self.note(|| format!("{n}: append {} x{} by {producer:?}", batch.base, batch.span));

        let bytes = check::encode(&batch, self.codec());
        self.parts[n].model.uncertain = vec![batch.clone()];
        let log = self.log(n);
        let info = self.ok(log.append_as_leader(&bytes, epoch, AppendOrigin::Client))?;
        if info.is_duplicate
            || info.first_offset != batch.base
            || info.last_offset.next() != batch.next()
        {
            return Err(Stop::Wrong(format!("appended {batch:?} and got {info:?}")));
        }

        self.appended(n, bytes.len(), info.is_journaled);
        self.work.count("appends", 1);
        Ok(())
    }

    /// The next batch of a producer that writes transactions: records or a marker.
    fn in_transaction(&mut self, n: usize, base: Offset, epoch: LeaderEpoch) -> Appended {
        let id = 4 + i64::try_from(self.dice(2)).unwrap();
        let last = self.parts[n].model.of_producer(id).next_back().cloned();
        let is_open = last
            .as_ref()
            .is_some_and(|last| last.kind == Kind::Transactional);
        let known = last.and_then(|last| last.producer.map(|by| (by, last.span, last.is_marker())));
        let by = match known {
            None => Sequenced {
                id,
                epoch: 0,
                sequence: 0,
            },
            // Each end raises the epoch, and the next transaction begins with the first sequence.
            Some((by, _, true)) => Sequenced { sequence: 0, ..by },
            Some((by, span, false)) => Sequenced {
                sequence: sequence::add(by.sequence, span),
                ..by
            },
        };

        if is_open && self.dice(3) == 0 {
            let kind = if self.dice(2) == 0 {
                Kind::Commit
            } else {
                Kind::Abort
            };
            self.work
                .count("transactions aborted", u64::from(kind == Kind::Abort));
            let producer = Some(Sequenced {
                epoch: by.epoch + 1,
                sequence: -1,
                ..by
            });
            let timestamps = vec![Timestamp(self.env.clock.wall_ms())];
            let deltas = vec![0];
            let values = vec![String::new()];
            return Appended {
                base,
                span: 1,
                deltas,
                values,
                timestamps,
                epoch,
                producer,
                kind,
            };
        }
        Appended {
            kind: Kind::Transactional,
            ..self.batch(base, epoch, Some(by))
        }
    }

    /// Writes records of a transaction, or ends it.
    pub fn transact(&mut self, n: usize) -> Result<(), Stop> {
        let Model { epoch, .. } = self.parts[n].model;
        let batch = self.in_transaction(n, self.parts[n].model.end(), epoch);
        self.note(|| {
            format!(
                "{n}: {:?} {} by {:?}",
                batch.kind, batch.base, batch.producer
            )
        });
        let bytes = check::encode(&batch, self.codec());
        self.parts[n].model.uncertain = vec![batch.clone()];

        let log = self.log(n);
        let info = self.ok(match batch.producer.filter(|_| batch.is_marker()) {
            None => produce(&log, &bytes, epoch),
            Some(by) => {
                let marker = TransactionMarker {
                    producer_id: ProducerId(by.id),
                    epoch: ProducerEpoch(by.epoch),
                    committed: batch.kind == Kind::Commit,
                    coordinator_epoch: 1,
                    version: 2,
                };
                log.append_marker(&marker, epoch)
            }
        })?;
        if info.is_duplicate
            || info.first_offset != batch.base
            || info.last_offset.next() != batch.next()
        {
            return Err(Stop::Wrong(format!("appended {batch:?} and got {info:?}")));
        }

        self.appended(n, bytes.len(), info.is_journaled);
        self.work.count("transactional batches", 1);
        Ok(())
    }

    fn appended(&mut self, n: usize, bytes: usize, is_journaled: bool) {
        let part = &mut self.parts[n];
        part.model.history.append(&mut part.model.uncertain);
        part.journaled = is_journaled;
        self.pending_bytes += bytes + 128;
        let model = &mut self.parts[n].model;
        if self.mutant == Mutant::AcknowledgeAtAppend {
            model.acknowledged = model.end();
        }
    }

    /// Appends batches as a follower. In a compacted topic, batches and records are missing.
    pub fn copy(&mut self, n: usize) -> Result<(), Stop> {
        let mut bytes = Vec::new();
        let mut batches = Vec::<Appended>::new();
        let is_compacted = self.parts[n].is_compacted;
        for nth in 0..1 + self.dice(5) {
            let end = batches
                .last()
                .map_or(self.parts[n].model.end(), Appended::next);
            let skipped = match self.dice(6) {
                0 if is_compacted => self.dice(400),
                1..=2 if is_compacted => self.dice(5),
                _ => 0,
            };
            if self.dice(12) == 0 {
                self.parts[n].model.epoch.0 += 1;
            }

            let epoch = self.parts[n].model.epoch;
            let base = end.plus(i64::try_from(skipped).unwrap());
            let mut batch = match nth {
                0 if self.dice(4) == 0 => self.in_transaction(n, base, epoch),
                0 => {
                    let producer = self.producer(n);
                    self.batch(base, epoch, producer)
                }
                _ => self.batch(base, epoch, None),
            };

            while is_compacted
                && !batch.is_marker()
                && !batch.deltas.is_empty()
                && self.dice(3) == 0
            {
                let gone = usize::try_from(self.dice(batch.deltas.len() as u64)).unwrap();
                batch.deltas.remove(gone);
                batch.values.remove(gone);
                batch.timestamps.remove(gone);
            }

            bytes.extend(check::encode_copy(&batch, self.codec()));
            batches.push(batch);
        }

        let places: Vec<_> = batches
            .iter()
            .map(|batch| (batch.base.0, batch.next().0))
            .collect();
        self.note(|| format!("{n}: copy {places:?}"));
        self.parts[n].model.uncertain = batches;
        let log = self.log(n);
        let copied = self.ok(log.append_as_follower(&bytes));

        if matches!(copied, Err(Stop::Full)) {
            // There may have been room for the first batches.
            let model = &mut self.parts[n].model;
            let end = log.log_end();
            let there = model.uncertain.extract_if(.., |batch| batch.next() <= end);
            model.history.extend(there);
        }

        let info = copied?;
        self.appended(n, bytes.len(), info.is_journaled);
        let end = self.parts[n].model.end();
        if info.log_end != end || log.log_end() != end {
            return Err(Stop::Wrong(format!("copied up to {end} and got {info:?}")));
        }

        self.work.count("copies", 1);
        Ok(())
    }

    /// Removes everything and continues at another offset.
    pub fn move_to(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let start = match self.dice(3) {
            0 => self.pick(Offset::ZERO, log.log_end()),
            _ => log.log_end().plus(i64::try_from(self.dice(50)).unwrap()),
        };
        self.note(|| format!("{n}: restart at {start}"));
        self.parts[n].moving = Some(start);
        self.ok(log.truncate_fully_and_start_at(start))?;
        self.moved(n)
    }

    /// Updates the model after the log was restarted at another offset.
    fn moved(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let part = &mut self.parts[n];
        let Some(start) = part.moving.take() else {
            return Ok(());
        };
        part.moved_to(start);
        self.work.count("moves", 1);
        let offsets = [log.log_start(), log.log_end(), log.durable_end()];
        if offsets != [start; 3] {
            return Err(Stop::Wrong(format!(
                "restarted at {start}, but the log has {offsets:?}"
            )));
        }
        Ok(())
    }

    pub fn repeat(&mut self, n: usize) -> Result<(), Stop> {
        check::producers(&self.log(n), &self.parts[n].model).map_err(Stop::Wrong)?;
        self.work.count("duplicates", 1);
        Ok(())
    }

    pub fn sync(&mut self, n: usize) -> Result<(), Stop> {
        let end = self.ok(self.log(n).sync())?;
        self.note(|| format!("{n}: sync to {end}"));
        self.promise(n, end);
        Ok(())
    }

    pub fn commit(&mut self, n: usize) -> Result<Offset, Stop> {
        let end = self.ok(self.log(n).commit())?;
        self.note(|| format!("{n}: commit to {end}"));
        self.work.count("commits", 1);
        self.promise(n, end);
        Ok(end)
    }

    /// Several commits are under way. The disk finishes them in any order, and the machine may stop
    /// in between.
    pub fn commit_several(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let mut under_way = Vec::new();
        let mut outcome = (0..2 + self.dice(3)).try_for_each(|_| {
            self.append(n)?;
            under_way.extend(self.ok(dir.begin_commit())?);
            Ok(())
        });
        if outcome.is_ok() && self.dice(4) == 0 {
            self.sim.disk.stop_at(1 + self.dice(8));
        }
        self.work
            .count("overlapping commits", u64::from(under_way.len() > 1));

        while !under_way.is_empty() {
            let next = usize::try_from(self.dice(under_way.len() as u64)).unwrap();
            let finished = dir.finish_commit(under_way.remove(next));
            self.note(|| format!("{n}: commit {next} of those under way: {finished:?}"));
            outcome = outcome.and_then(|()| self.ok(finished));
            self.promise(n, self.log(n).durable_end());
        }
        outcome?;

        let end = self.commit(n)?;
        self.committed(n, end);
        Ok(())
    }

    /// Fills the journal ahead, with a commit either during the write to the disk or after it.
    pub fn fill_ahead(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        let begun = self.ok(dir.begin_zero_fill())?;
        if self.dice(3) == 0 {
            self.sim.disk.stop_at(1 + self.dice(4));
        }

        let is_first = self.dice(2) == 0;
        let Some(gap) = begun else { return Ok(()) };
        let committed = match is_first {
            true => Ok(()),
            false => self
                .append(n)
                .and_then(|()| self.commit_beside_filling(dir, n)),
        };
        let filled = dir.end_zero_fill(gap.fill());
        self.note(|| format!("filled ahead: {filled:?}"));
        committed?;
        self.work.count("fillings", 1);
        self.ok(filled)?;
        let end = self.commit(n)?;
        self.committed(n, end);
        Ok(())
    }

    fn commit_beside_filling(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        if dir.waits_for_zero_fill() {
            return Ok(());
        }
        self.work.count("commits beside a filling", 1);
        let end = self.commit(n)?;
        self.committed(n, end);
        Ok(())
    }

    /// Lets four rounds pass without a commit. The first two write the proving entry. Anything that
    /// was waiting for a commit goes into that entry and has to be proven by another one.
    pub fn prove(&mut self, dir: &LogDir) -> Result<(), Stop> {
        for _ in 0..4 {
            self.ok(dir.write_proof_if_due())?;
        }

        if dir.is_proof_missing() {
            return Err(Stop::Wrong(
                "the last journal entry is not proven".to_owned(),
            ));
        }

        self.note(|| "the journal is proven".to_owned());
        for part in self.parts.iter_mut().filter(|part| part.provable) {
            part.proven = part.marked;
        }

        self.work.count("proofs", 1);
        Ok(())
    }

    pub fn checkpoint(&mut self, dir: &LogDir) -> Result<(), Stop> {
        self.ok(dir.checkpoint())?;
        self.all_acknowledged();
        self.work.count("checkpoints", 1);
        self.note(|| "checkpoint".to_owned());
        Ok(())
    }

    pub fn retain(&mut self, n: usize) -> Result<(), Stop> {
        self.sim
            .clock
            .advance(Duration::from_millis(self.dice(60_000)));
        let log = self.log(n);
        // Retention deletes only durable records, whichever they are.
        let model = &mut self.parts[n].model;
        model.log_start_max = model.log_start_max.max(model.end());

        let before = log.log_start();
        let limit = (self.dice(2) == 0).then(|| self.pick(before, log.log_end()));
        let report = self.ok(match limit {
            Some(limit) => log.apply_retention_up_to(limit),
            None => log.apply_retention(),
        })?;
        self.note(|| format!("{n}: retention up to {limit:?}: {report:?}"));
        if limit.is_some_and(|limit| log.log_start() > limit.max(before)) {
            return Err(Stop::Wrong(format!(
                "retention passed its limit {limit:?}: {report:?}"
            )));
        }

        self.promise(n, log.durable_end());
        let model = &mut self.parts[n].model;
        model.log_start_min = log.log_start();
        model.log_start_max = log.log_start().max(model.log_start_refused);
        self.work
            .count("deletions", u64::try_from(report.segments_deleted).unwrap());
        Ok(())
    }

    pub fn advance(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let to = self.pick(log.log_start(), log.log_end());
        self.note(|| format!("{n}: log start to {to}"));
        let model = &mut self.parts[n].model;
        model.log_start_max = model.log_start_max.max(to);

        let before = model.log_start_refused;
        // If the disk is full, the new log start may be recorded although the call fails.
        model.log_start_refused = before.max(to);
        self.ok(log.advance_log_start(to))?;
        self.parts[n].model.log_start_refused = before;
        self.promise(n, log.durable_end());
        self.parts[n].model.log_start_min = to;
        self.work.count("advances", 1);
        Ok(())
    }

    pub fn truncate(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let to = self.pick(log.log_start(), log.log_end());
        let end = self.parts[n].model.end_before(to);
        self.note(|| format!("{n}: truncate to {to}, which is {end}"));
        if end < log.log_start() {
            // Nothing is left after the log start.
            self.parts[n].moving = Some(log.log_start());
            self.ok(log.truncate_to(to))?;
            return self.moved(n);
        }

        let part = &mut self.parts[n];
        part.model.acknowledged = part.model.acknowledged.min(end);
        part.cutting = Some(end);
        part.marked = part.marked.min(end);
        part.proven = part.proven.min(end);
        self.ok(log.truncate_to(to))?;

        let part = &mut self.parts[n];
        part.cutting = None;
        part.model.truncate(end);
        part.high_watermark = part.high_watermark.min(end);
        self.promise(n, log.durable_end());
        self.work.count("truncations", 1);
        check::matches(&log, &self.parts[n].model, 1).map_err(Stop::Wrong)
    }

    pub fn recreate(&mut self, dir: &LogDir, n: usize) -> Result<(), Stop> {
        self.note(|| format!("{n}: delete and create"));
        let log = self.log(n);
        self.topics += 1;
        let part = &mut self.parts[n];
        part.deleting = true;
        part.log = None;
        part.marked = Offset::ZERO;
        part.proven = Offset::ZERO;
        part.provable = false;
        part.topic_id = self.topics;
        part.model = Model::default();
        self.ok(dir.delete_log(&log))?;
        self.parts[n].deleting = false;
        self.open_part(dir, n)?;
        self.work.count("recreations", 1);
        Ok(())
    }

    /// Closes all logs as idle and opens them again.
    pub fn rest(&mut self, dir: &LogDir) -> Result<(), Stop> {
        self.note(|| "rest".to_owned());
        // The first call finds that all logs were in use until now.
        dir.close_idle_logs();
        dir.close_idle_logs();
        self.rested(dir)
    }

    /// Opens the closed logs again and checks that they hold everything that was appended.
    pub fn rested(&mut self, dir: &LogDir) -> Result<(), Stop> {
        if self.sim.disk.stopped() {
            return Err(Stop::Machine);
        }
        if self.sim.disk.faults_delivered() > 0 {
            return Err(Stop::Fault);
        }

        for n in 0..self.parts.len() {
            let log = self.log(n);
            // A log stays open while it has deleted files that are still to be removed.
            if !log.is_closed() {
                continue;
            }
            self.open_part(dir, n)?;
            let log = self.log(n);
            self.promise(n, log.log_end());
            self.work.count("rests", 1);
            check::matches(&log, &self.parts[n].model, usize::MAX).map_err(Stop::Wrong)?;
        }
        Ok(())
    }

    /// Moves the high watermark, and checks what readers of committed records get then.
    fn look_at_transactions(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let start = log.log_start();
        let end = log.log_end();
        let before = self.parts[n].high_watermark.clamp(start, end);
        let picked = self.pick(before, end);
        let part = &mut self.parts[n];
        let high_watermark = part.model.end_before(picked).max(before);
        part.high_watermark = high_watermark;
        self.note(|| format!("{n}: high watermark {high_watermark}"));

        let from = self.pick(start, high_watermark);
        let part = &self.parts[n];
        let is_known = high_watermark >= part.opened_at;
        check::transactions(&log, &part.model, from, high_watermark, is_known).map_err(Stop::Wrong)
    }

    pub fn look(&mut self, n: usize) -> Result<(), Stop> {
        let log = self.log(n);
        let most = usize::try_from(1 + self.dice(1500)).unwrap();
        check::matches(&log, &self.parts[n].model, most).map_err(Stop::Wrong)?;
        self.look_at_transactions(n)?;

        let model = &self.parts[n].model;
        if model.history.is_empty() {
            return Ok(());
        }

        let any = usize::try_from(self.dice(1 << 30)).unwrap() % model.history.len();
        let Some(at) = model.history[any].timestamps.first() else {
            return Ok(());
        };
        let at = Timestamp(at.0 + i64::try_from(self.dice(3)).unwrap() - 1);
        check::times(&log, model, at).map_err(Stop::Wrong)
    }
}
