//! `topic produce --follow` through rotations and restarts.

use std::io::IoSlice;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use env::disk::OpenMode;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Broker, Sandbox, disk, walser};

struct Log {
    follower: Option<Child>,
    broker: Broker,
    home: Sandbox,
}

impl Log {
    fn new(text: &str) -> Log {
        let home = Sandbox::new("follow");
        home.write("app.log.9", "rotated before the first start\n");
        home.write("app.log", text);
        let mut log = Log {
            follower: None,
            broker: home.start(&[]),
            home,
        };
        log.broker.out(&[
            "topic",
            "create",
            "t",
            "-p",
            "1",
            "-c",
            "max.message.bytes=2000",
        ]);
        log.follow();
        log
    }

    fn follow(&mut self) {
        let mut command = walser();
        command.args([
            "topic",
            "produce",
            "t",
            "-b",
            &self.broker.address,
            "--follow",
        ]);
        command
            .arg(self.home.path("app.log"))
            .env("XDG_STATE_HOME", self.home.path("state"));
        self.follower = Some(command.stdin(Stdio::null()).spawn().unwrap());
    }

    fn stop(&mut self) {
        let mut follower = self.follower.take().unwrap();
        kill_process(Pid::from_child(&follower), Signal::TERM).unwrap();
        assert!(follower.wait().unwrap().success());
    }

    fn append(&self, name: &str, text: &str) {
        let file = disk()
            .open(&self.home.path(name), OpenMode::Create)
            .unwrap();
        file.write_all_at(&[IoSlice::new(text.as_bytes())], file.len().unwrap())
            .unwrap();
    }

    fn rename(&self, from: &str, to: &str) {
        disk()
            .rename(&self.home.path(from), &self.home.path(to))
            .unwrap();
        // The time at which a file was created is coarse.
        env::thread::pause(Duration::from_millis(20));
    }

    fn copy_and_truncate(&self, to: &str) {
        let disk = disk();
        let log = self.home.path("app.log");
        disk.copy(&log, &self.home.path(to)).unwrap();
        disk.open(&log, OpenMode::Write)
            .unwrap()
            .set_len(0)
            .unwrap();
    }

    fn compress(&self, name: &str) {
        let status = Command::new("gzip")
            .arg(self.home.path(name))
            .status()
            .unwrap();
        assert!(status.success());
        env::thread::pause(Duration::from_millis(20));
    }

    #[track_caller]
    fn has_sent(&self, expected: &str) {
        let sent = || {
            self.broker
                .out(&["topic", "consume", "t"])
                .replace('\n', " ")
        };
        for _ in 0..600 {
            if sent().len() > expected.len() {
                break;
            }
            env::thread::pause(Duration::from_millis(100));
        }
        assert_eq!(sent().trim_end(), expected);
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if let Some(follower) = &mut self.follower {
            let _ = follower.kill();
            let _ = follower.wait();
        }
    }
}

#[test]
fn renamed_files_are_read_to_their_end() {
    let mut log = Log::new("\u{feff}a\r\n\nb");
    log.has_sent("a");
    log.append("app.log", "b\n");
    log.rename("app.log", "app.log.1");
    log.append("app.log", "");
    log.append("app.log.1", "late");
    log.append("app.log", "a\n");
    log.has_sent("a bb late a");
    log.stop();
    log.append("app.log", "c\n");
    log.rename("app.log.1", "app.log.3");
    log.rename("app.log", "app.log.2");
    log.append("app.log", "a\nd\n");
    log.rename("app.log", "app.log.1");
    log.append("app.log", "a\ne\n");
    log.follow();
    log.has_sent("a bb late a c a d a e");
    log.append("app.log", "f\n");
    disk().remove_file(&log.home.path("app.log")).unwrap();
    log.append("app.log", "g\n");
    log.has_sent("a bb late a c a d a e f g");
}

#[test]
fn a_truncated_file_goes_on_in_its_copy() {
    let mut log = Log::new("a\n");
    log.has_sent("a");
    log.append("app.log", "b\n");
    log.copy_and_truncate("app.log.1");
    log.append("app.log", "longer\n");
    log.has_sent("a b longer");
    log.stop();
    log.append("app.log", "c\n");
    log.copy_and_truncate("app.log-20260131");
    log.append("app.log", "d\n");
    log.follow();
    log.has_sent("a b longer c d");
}

#[test]
fn compressed_files_are_read_once() {
    let mut log = Log::new("a\n");
    log.has_sent("a");
    log.append("app.log", "b\n");
    log.rename("app.log", "app.log.1");
    log.compress("app.log.1");
    log.append("app.log", "c\n");
    log.has_sent("a b c");
    log.stop();
    log.append("app.log", "d\n");

    for (old, next) in [("app.log.2", "e\n"), ("app.log.3", "f\n")] {
        log.rename("app.log", old);
        log.append("app.log", next);
        log.compress(old);
    }

    log.compress("app.log.9");
    log.follow();
    log.has_sent("a b c d e f");
}

#[test]
fn files_that_are_deleted_during_an_outage_are_sent() {
    let log = Log::new("a\n");
    log.has_sent("a");
    let broker = Pid::from_raw(log.broker.pid().try_into().unwrap()).unwrap();
    kill_process(broker, Signal::STOP).unwrap();

    let open_files = format!("/proc/{}/fd", log.follower.as_ref().unwrap().id());
    for line in ["b\n", "c\n", "d\n"] {
        log.append("app.log", line);
        let is_log = |it: &env::disk::DirEntry| {
            let target = Path::new(&open_files).join(&it.name).read_link();
            target.is_ok_and(|it| it.ends_with("app.log"))
        };
        while !disk()
            .read_dir(Path::new(&open_files))
            .unwrap_or_default()
            .iter()
            .any(is_log)
        {
            env::thread::pause(Duration::from_millis(20));
        }
        log.rename("app.log", "app.log.1");
    }

    kill_process(broker, Signal::CONT).unwrap();
    log.has_sent("a b c d");
}

#[test]
fn late_lines_are_sent_and_long_ones_left_out() {
    let log = Log::new(&format!("a\n{}\nb\n", "x".repeat(3000)));
    log.has_sent("a b");
    log.rename("app.log", "app.log.1");
    log.append("app.log", "c\n");
    log.has_sent("a b c");
    log.append("app.log.1", "late\n");
    log.has_sent("a b c late");
}

#[test]
fn a_line_between_copy_and_truncation_repeats_nothing() {
    let log = Log::new("a\n");
    log.has_sent("a");
    let path = log.home.path("app.log");
    disk().copy(&path, &log.home.path("app.log.1")).unwrap();
    log.append("app.log", "b\n");
    log.has_sent("a b");
    disk()
        .open(&path, OpenMode::Write)
        .unwrap()
        .set_len(0)
        .unwrap();
    log.append("app.log", "c\n");
    log.has_sent("a b c");
}
