//! `topic produce --follow` through rotations and restarts.

#![expect(clippy::unwrap_used, reason = "only tests use this")]

use std::io::IoSlice;
use std::process::{Child, Stdio};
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
        let mut log = Log { follower: None, broker: home.start(&[]), home };
        log.broker.out(&["topic", "create", "t", "-p", "1"]);
        log.follow();
        log
    }

    fn follow(&mut self) {
        let mut command = walser();
        command.args(["topic", "produce", "t", "-b", &self.broker.address, "--follow"]);
        command.arg(self.home.path("app.log")).env("XDG_STATE_HOME", self.home.path("state"));
        self.follower = Some(command.stdin(Stdio::null()).spawn().unwrap());
    }

    fn stop(&mut self) {
        let mut follower = self.follower.take().unwrap();
        kill_process(Pid::from_child(&follower), Signal::TERM).unwrap();
        assert!(follower.wait().unwrap().success());
    }

    fn append(&self, name: &str, text: &str) {
        let file = disk().open(&self.home.path(name), OpenMode::Create).unwrap();
        file.write_all_at(&[IoSlice::new(text.as_bytes())], file.len().unwrap()).unwrap();
    }

    fn rename(&self, from: &str, to: &str) {
        disk().rename(&self.home.path(from), &self.home.path(to)).unwrap();
        // The time at which a file was created is coarse.
        env::thread::rest(Duration::from_millis(20));
    }

    fn copy_and_truncate(&self, to: &str) {
        let (disk, log) = (disk(), self.home.path("app.log"));
        disk.copy(&log, &self.home.path(to)).unwrap();
        disk.open(&log, OpenMode::Write).unwrap().set_len(0).unwrap();
    }

    #[track_caller]
    fn has_sent(&self, expected: &str) {
        let sent = || self.broker.out(&["topic", "consume", "t"]).replace('\n', " ");
        for _ in 0..600 {
            if sent().len() > expected.len() {
                break;
            }
            env::thread::rest(Duration::from_millis(100));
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
