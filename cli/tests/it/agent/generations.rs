//! Rotation by logrotate, log4j2, lumberjack and the kubelet. Each case is a flow of one agent, and tags its lines.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::json;

use super::host::{Host, lines};

#[derive(Copy, Clone)]
enum Tool {
    Logrotate(&'static str),
    /// Renames the log to this name, and makes a new one. If the name ends with `.gz`, it then compresses the old one.
    Library(&'static str),
    /// Compresses the earlier generations, and then renames the log. The flow has only a link to it.
    Kubelet,
    /// Writes to a new file, and points the flow's link at it, as Apache's `rotatelogs -L` does.
    Relink,
}

/// The flow's pattern, and the tool. `STEM` is the log's name without `.log`, and `ROUND` has two digits.
const CASES: &[(&str, Tool)] = &[
    ("app.log", Tool::Logrotate("create, dateext, compress")),
    ("app.log", Tool::Logrotate("create, dateext, compress, delaycompress, extension .log")),
    ("app.log", Tool::Logrotate("create, olddir old")),
    ("app.log", Tool::Logrotate("create, olddir old, compress")),
    ("app.log", Tool::Logrotate("nocreate, olddir ../archive, dateext, compress, delaycompress")),
    ("app.log", Tool::Logrotate("copytruncate, olddir old, compress, delaycompress")),
    ("app.log", Tool::Logrotate("copytruncate, olddir ../named, dateext, compress")),
    // log4j2
    ("app.log", Tool::Library("STEM-2026-01-31-ROUND.log.gz")),
    ("app.log", Tool::Library("2026-ROUND/STEM-ROUND-28-2026-1.log.gz")),
    ("app.log", Tool::Library("STEM-ROUND.log")),
    ("app.*", Tool::Library("STEM.ROUND-28-2026.log.gz")),
    // lumberjack
    ("app.log", Tool::Library("STEM-2026-01-31T12-00-ROUND.000.log")),
    ("app.log", Tool::Library("STEM-2026-01-31T12-00-ROUND.000.log.gz")),
    ("../links/*.log", Tool::Kubelet),
    ("app.log", Tool::Relink),
];

/// The flow's log, and two others that start alike and are rotated alike.
const LOGS: [&str; 3] = ["app.log", "app-audit.log", "other/app.log"];

struct Case {
    name: String,
    tool: Tool,
    directory: PathBuf,
    /// The agent first sees it rotate while it runs, and not after a restart.
    is_watched: bool,
    expected: Vec<String>,
}

impl Case {
    fn new(host: &Host, name: String, tool: Tool, is_watched: bool) -> Case {
        let directory = host.path(&format!("{name}/logs"));
        for made in ["old", "other/old", "archive", "named", "../archive", "../named", "../links"] {
            fs::create_dir_all(directory.join(made)).unwrap();
        }
        let case = Case { name, tool, directory, is_watched, expected: Vec::new() };
        match tool {
            Tool::Kubelet => symlink(case.directory.join("app.log"), case.directory.join("../links/web.log")).unwrap(),
            Tool::Relink => case.rotate(host, 0),
            _ => {}
        }
        case
    }

    /// Adds a line to each log, after a header if the file is new.
    fn write(&mut self, host: &Host) {
        for log in LOGS {
            let path = self.directory.join(log);
            let is_new = !path.metadata().is_ok_and(|metadata| metadata.len() > 0);
            let header = is_new.then(|| format!("{} {}\n", self.name, "header ".repeat(30)));
            let lines: Vec<_> =
                header.into_iter().chain([format!("{} {log} {}\n", self.name, self.expected.len())]).collect();
            host.append(path.to_str().unwrap(), lines.concat());
            self.expected.extend(lines.into_iter().filter(|_| log == LOGS[0]));
        }
    }

    fn rotate(&self, host: &Host, round: u32) {
        let logs = LOGS.map(|log| self.directory.join(log));
        let rotated = |log: &Path, name: &str| {
            let name = name.replace("STEM", log.file_stem().unwrap().to_str().unwrap());
            log.with_file_name(name.replace("ROUND", &format!("{round:02}")))
        };
        match self.tool {
            Tool::Logrotate(directives) => host.logrotate_files(&logs, &format!("{directives}, dateformat -%Y%m%d-%s")),
            Tool::Library(name) => logs.iter().for_each(|log| {
                let plain = rotated(log, name.trim_end_matches(".gz"));
                rename_and_create(log, &plain);
                if name.ends_with(".gz") {
                    compress(&plain, &with_suffix(&plain, "gz"));
                }
            }),
            Tool::Kubelet => logs.iter().for_each(|log| {
                let earlier = (1..round).map(|round| with_suffix(log, &format!("20260131-1200{round:02}")));
                for previous in earlier.filter(|path| path.exists()) {
                    compress(&previous, &with_suffix(&previous, "tmp"));
                }
                rename_and_create(log, &rotated(log, "STEM.log.20260131-1200ROUND"));
            }),
            Tool::Relink => logs.iter().for_each(|log| {
                let next = rotated(log, "STEM.2026-01-ROUND");
                File::create(&next).unwrap();
                symlink(&next, log.with_extension("new")).unwrap();
                fs::rename(log.with_extension("new"), log).unwrap();
            }),
        }
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    format!("{}.{suffix}", path.display()).into()
}

fn rename_and_create(log: &Path, rotated: &Path) {
    fs::create_dir_all(rotated.parent().unwrap()).unwrap();
    fs::rename(log, rotated).unwrap();
    File::create(log).unwrap();
}

/// Replaces `source` with `source.gz`, which is written as `temporary`, and has the time of its compression.
fn compress(source: &Path, temporary: &Path) {
    let gzip =
        Command::new("gzip").stdin(File::open(source).unwrap()).stdout(File::create(temporary).unwrap()).status();
    assert!(gzip.unwrap().success());
    fs::rename(temporary, with_suffix(source, "gz")).unwrap();
    fs::remove_file(source).unwrap();
}

struct Scene {
    host: Host,
    cases: Vec<Case>,
    round: u32,
    rotated_at: u64,
}

impl Scene {
    fn write(&mut self) {
        self.cases.iter_mut().for_each(|case| case.write(&self.host));
    }

    /// Writes to the selected cases, and rotates them.
    fn rotate(&mut self, selects: fn(&Case) -> bool) {
        // With dateext, logrotate's names have seconds. They come from time(2), which lags this clock by a timer tick or so.
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        self.host.wait_until("the next second", || (now() - Duration::from_millis(100)).as_secs() > self.rotated_at);
        self.round += 1;
        for case in self.cases.iter_mut().filter(|case| selects(case)) {
            case.write(&self.host);
            case.rotate(&self.host, self.round);
            if matches!(case.tool, Tool::Logrotate(_)) {
                self.rotated_at = now().as_secs();
            }
        }
    }

    fn assert_each_line_once_and_in_order(&self, when: &str) {
        let states = self.host.settled();
        let stored = self.host.records("s");
        let wrong = self.cases.iter().filter_map(|case| {
            let own: Vec<_> = stored.iter().filter(|line| line.split(' ').next() == Some(&case.name)).collect();
            let short = |line: &String| line.split(' ').skip(1).take(2).collect::<Vec<_>>().join(" ");
            let (own, expected): (Vec<_>, Vec<_>) =
                (own.into_iter().map(short).collect(), case.expected.iter().map(short).collect());
            (own != expected).then(|| (&case.name, format!("{own:?}, not {expected:?}")))
        });
        let wrong: BTreeMap<_, _> = wrong.collect();
        let log = self.host.log();
        assert!(wrong.is_empty(), "{when}: {wrong:#?}\n{log}");
        assert!(states.iter().all(|(_, state)| state == "sent" || state == "skipped"), "{when}: {states:?}\n{log}");
        assert!(self.host.is_calm(), "{when}, rotation is no error:\n{log}");
    }
}

#[tokio::test]
async fn logrotate_log4j2_lumberjack_and_the_kubelet_lose_nothing_while_the_agent_runs_or_is_down() {
    let host = Host::new(1, json!({})).await;
    let (mut cases, mut flows) = (Vec::new(), Vec::new());
    for (index, (pattern, tool)) in CASES.iter().enumerate() {
        for is_watched in [true, false] {
            let name = format!("case{index}{}", if is_watched { "-watched" } else { "" });
            let pattern = format!("{name}/logs/{pattern}");
            flows.push(json!({"filePattern": pattern, "rotatedDirectories": ["../named"], "minTimeBetweenFilePollsMillis": 100}));
            cases.push(Case::new(&host, name, *tool, is_watched));
        }
    }
    host.configure(&flows);
    let mut scene = Scene { host, cases, round: 0, rotated_at: 0 };
    scene.rotate(|_| true);
    scene.cases.iter_mut().for_each(|case| case.expected.clear());
    scene.write();
    scene.host.start();
    scene.assert_each_line_once_and_in_order("at the first start");

    scene.rotate(|case| case.is_watched);
    scene.write();
    scene.assert_each_line_once_and_in_order("running");

    scene.host.kill();
    (0..3).for_each(|_| scene.rotate(|_| true));
    scene.host.start();
    scene.assert_each_line_once_and_in_order("after three rotations");

    scene.host.stop();
    (0..2).for_each(|_| scene.rotate(|_| true));
    scene.write();
    scene.host.start();
    scene.assert_each_line_once_and_in_order("after a stop with empty files");

    scene.host.signal(Signal::STOP);
    (0..2).for_each(|_| scene.rotate(|_| true));
    scene.write();
    scene.host.signal(Signal::CONT);
    scene.assert_each_line_once_and_in_order("after two rotations between polls");
}

#[tokio::test]
async fn logrotate_compresses_an_equal_generation_of_the_same_second_which_is_no_copy() {
    let mut host = Host::new(1, json!({})).await;
    let second = UNIX_EPOCH + Duration::from_secs(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - 1);
    fs::create_dir(host.path("old")).unwrap();
    for (name, ms) in [("old/app.log.1", 100), ("app.log", 200)] {
        host.append(name, "started\n");
        host.open(name).set_modified(second + Duration::from_millis(ms)).unwrap();
    }
    host.start();
    host.sent();
    host.kill();
    host.append("app.log", "more\n");
    host.logrotate("copytruncate, olddir old, compress, delaycompress");
    host.start();
    host.assert_once(&host.sent(), "started\nmore\n");
}

#[tokio::test]
async fn new_lines_wait_for_the_last_lines_of_a_truncated_file_whose_archive_is_being_written() {
    let mut host = Host::new(1, json!({})).await;
    fs::create_dir(host.path("old")).unwrap();
    host.append("app.log", lines(0..1));
    host.start();
    host.sent();

    host.signal(Signal::STOP);
    host.append("app.log", lines(1..2));
    let compressed = Command::new("gzip").arg("-c").arg(host.path("app.log")).output().unwrap().stdout;
    let (first_half, second_half) = compressed.split_at(compressed.len() / 2);
    host.append("old/app.log-20260131.gz", first_half);
    fs::write(host.path("app.log"), lines(2..3)).unwrap();
    host.signal(Signal::CONT);
    host.wait_until("the agent sees the truncation", || {
        host.metric("unread_bytes") > 0.0 || host.metric("stored_records_total") > 1.0
    });
    host.append("old/app.log-20260131.gz", second_half);
    host.wait_for_metric("stored_records_total", 3.0);
    assert_eq!(host.sent().concat(), lines(0..3));
}

#[tokio::test]
async fn a_new_pod_an_unrelated_name_and_unfinished_or_unpacked_archives_are_read_once() {
    let mut host = Host::new(1, json!({})).await;
    host.configure(&[
        json!({"filePattern": "links/*.log"}),
        json!({"filePattern": "a/app.log"}),
        json!({"filePattern": "b/app.log"}),
    ]);
    ["links", "pod", "a", "b"].iter().for_each(|directory| fs::create_dir(host.path(directory)).unwrap());
    let line = |log: &str, number: u32| format!("{log} {number:0200}\n");
    ["a", "b"].iter().for_each(|log| host.append(&format!("{log}/app.log"), line(log, 0)));
    host.start();
    host.sent();
    host.kill();

    symlink(host.path("pod/0.log"), host.path("links/web.log")).unwrap();
    for round in 0..2 {
        host.append("pod/0.log", line("pod", round));
        rename_and_create(&host.path("pod/0.log"), &host.path(&format!("pod/0.log.20260131-12000{round}")));
    }
    compress(&host.path("pod/0.log.20260131-120000"), &host.path("pod/tmp"));
    host.append("a/app.log", line("a", 1));
    rename_and_create(&host.path("a/app.log"), &host.path("a/yesterday"));
    compress(&host.path("a/yesterday"), &host.path("a/tmp"));
    // The compressor has written half of the archive.
    let (source, archive) = ("b/app-2026-01-31-1.log", "b/app-2026-01-31-1.log.gz");
    host.append("b/app.log", line("b", 1));
    rename_and_create(&host.path("b/app.log"), &host.path(source));
    let compressed = Command::new("gzip").arg("-c").arg(host.path(source)).output().unwrap().stdout;
    let (first_half, second_half) = compressed.split_at(compressed.len() / 2);
    host.append(archive, first_half);
    host.start();
    host.wait_for_metric("stored_records_total", 4.0);
    assert_eq!(host.status(archive).0, Some(4));
    host.append(archive, second_half);
    fs::remove_file(host.path(source)).unwrap();
    host.wait_until("the archive is sent", || host.status(archive) == (Some(0), "sent".into()));
    host.kill();
    assert!(Command::new("gzip").arg("-d").arg(host.path("pod/0.log.20260131-120000.gz")).status().unwrap().success());
    host.start();
    let expected = ["a", "b", "pod"].map(|log| line(log, 0) + &line(log, 1));
    host.assert_once(&host.sent(), &expected.concat());
}
