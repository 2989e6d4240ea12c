//! The ways in which file tailers are known to lose, double or cut lines.

use std::fs;
use std::io::Write;

use rustix::process::Signal;
use serde_json::json;

use super::host::{Host, lines};

const MODES: [&str; 7] = [
    "create",
    "create, compress",
    "create, compress, delaycompress",
    "copytruncate",
    "copytruncate, compress",
    "copytruncate, compress, delaycompress",
    "nocreate",
];

/// Longer than any fingerprint.
fn banner() -> String {
    "# the same in every file\n".repeat(400)
}

#[tokio::test]
async fn logrotate_loses_and_doubles_nothing_while_the_agent_runs() {
    let mut host = Host::new(1, json!({"filePattern": "app.log*"})).await;
    host.start();
    for (round, mode) in (0..).zip(MODES.iter().flat_map(|mode| [mode; 3])) {
        host.append("app.log", lines(round * 200..round * 200 + 100));
        // With other directives, logrotate may overwrite the last generation.
        if round % 3 == 0 {
            host.wait_for_metric("stored_records_total", f64::from(round * 200 + 100));
        }
        host.append("app.log", lines(round * 200 + 100..round * 200 + 200));
        host.logrotate(mode);
    }
    host.assert_once(&host.sent(), &lines(0..4_200));
    assert!(host.is_calm(), "rotation is no error:\n{}", host.log());
}

/// The pattern names only the live file. The generation in the middle is never seen under that name, and may be compressed.
#[tokio::test]
async fn logrotate_twice_while_the_agent_is_down_skips_no_file() {
    let mut host = Host::new(1, json!({"rotateWaitMillis": 1})).await;
    let mut expected = String::new();
    let mut write = |host: &Host, text: String| {
        host.append("app.log", &text);
        expected += &text;
    };
    for (round, mode) in (0..).zip(MODES) {
        host.start();
        // With other directives, logrotate may overwrite the last generation. That is a gap, unless the agent has seen its
        // end. The scan that finds the next lines sees it.
        host.sent();
        write(&host, lines(round * 40..round * 40 + 10));
        host.sent();
        host.kill();
        write(&host, lines(round * 40 + 10..round * 40 + 20));
        host.logrotate(mode);
        write(&host, banner() + &lines(round * 40 + 20..round * 40 + 30));
        host.logrotate(mode);
        write(&host, banner() + &lines(round * 40 + 30..round * 40 + 40));
    }
    host.start();
    host.assert_once(&host.sent(), &expected);
}

#[tokio::test]
async fn logrotate_with_copytruncate_is_noticed_when_the_file_has_grown_past_the_old_offset() {
    let mut host = Host::new(1, json!({})).await;
    host.append("app.log", banner() + &lines(0..10));
    host.start();
    host.sent();
    host.signal(Signal::STOP);
    host.append("app.log", lines(10..20));
    host.logrotate("copytruncate, dateext");
    host.append("app.log", banner() + &lines(20..900));
    host.signal(Signal::CONT);
    assert_eq!(host.sent().concat(), banner() + &lines(0..20) + &banner() + &lines(20..900));
}

/// logrotate's two steps, apart. What the agent reads between them is kept; only the rest is lost.
#[tokio::test]
async fn a_copy_that_ends_before_the_offset_is_not_sent_again() {
    let mut host = Host::new(1, json!({"filePattern": "app.log*"})).await;
    host.start();
    host.append("app.log", lines(0..5));
    fs::copy(host.path("app.log"), host.path("app.log.1")).unwrap();
    host.append("app.log", lines(5..10) + "half");
    host.wait_for_metric("stored_records_total", 10.0);
    host.open("app.log").set_len(0).unwrap();
    host.append("app.log", lines(10..12));
    host.wait_for_metric("lost_bytes_total", 4.0);
    assert!(host.settled().contains(&("app.log".into(), "gap".into())));
    assert_eq!(host.records("s").concat(), lines(0..12));
}

#[tokio::test]
async fn logrotate_leaves_a_hole_if_the_writer_does_not_append() {
    let mut host = Host::new(1, json!({})).await;
    host.start();
    let mut writer = fs::File::create(host.path("app.log")).unwrap();
    for round in 0..3 {
        writer.write_all(lines(round * 900..round * 900 + 900).as_bytes()).unwrap();
        assert_eq!(host.sent().concat(), lines(0..round * 900 + 900));
        host.logrotate("copytruncate");
    }
}

/// As log4j2's MemoryMappedFile appender does.
#[tokio::test]
async fn a_preallocated_file_is_read_once_while_it_is_filled_extended_and_trimmed() {
    let mut host = Host::new(1, json!({})).await;
    host.start();
    let mut writer = fs::File::create(host.path("app.log")).unwrap();
    for (round, length) in (0..).zip([1 << 20, 1 << 20, 2 << 20]) {
        writer.set_len(length).unwrap();
        writer.write_all(lines(round * 10..round * 10 + 10).as_bytes()).unwrap();
        assert_eq!(host.sent().concat(), lines(0..round * 10 + 10));
    }
    writer.set_len(lines(0..30).len() as u64).unwrap();
    writer.write_all(lines(30..40).as_bytes()).unwrap();
    assert_eq!(host.sent().concat(), lines(0..40));
}

#[tokio::test]
async fn logrotate_cuts_no_line_of_a_writer_that_goes_on_in_the_renamed_file() {
    let mut host = Host::new(1, json!({"rotateWaitMillis": 600_000})).await;
    host.start();
    let mut writer = host.open("app.log");
    writer.write_all(b"one\ntw").unwrap();
    host.wait_for_metric("stored_records_total", 1.0);
    assert_eq!(host.status("app.log"), (Some(4), "unsent".into()));
    fs::create_dir(host.path("old")).unwrap();
    host.logrotate("create, olddir old");
    host.append("app.log", "new\n");
    host.wait_for_metric("stored_records_total", 2.0);
    writer.write_all(b"o\n").unwrap();
    host.wait_for_metric("stored_records_total", 3.0);

    host.kill();
    writer.write_all(b"three\n").unwrap();
    host.start();
    host.wait_for_metric("stored_records_total", 1.0);
    assert_eq!(host.status("old/app.log.1"), (Some(0), "sent".into()));
    fs::remove_file(host.path("old/app.log.1")).unwrap();
    writer.write_all(b"deleted\n").unwrap();
    host.wait_for_metric("stored_records_total", 2.0);
    assert_eq!(host.sent(), ["one\n", "new\n", "two\n", "three\n", "deleted\n"]);
}

#[tokio::test]
async fn logrotate_ends_a_half_written_line_and_deleted_files_are_closed() {
    let mut host = Host::new(1, json!({})).await;
    host.start();
    host.append("app.log", "whole\nhalf");
    host.logrotate("create");
    assert_eq!(host.sent(), ["whole\n", "half\n"]);
    host.wait_for_metric("files", 2.0);
    fs::remove_file(host.path("app.log.1")).unwrap();
    host.wait_for_metric("files", 1.0);
}

#[tokio::test]
async fn short_files_equal_files_and_reused_inodes_are_all_read() {
    let mut host = Host::new(1, json!({"filePattern": "*.log"})).await;
    let mut expected = String::new();
    let mut write = |host: &Host, name, text: String| {
        fs::write(host.path(name), &text).unwrap();
        expected += &text;
    };
    host.start();
    write(&host, "a.log", "x\n".into());
    write(&host, "b.log", "x\n".into());
    write(&host, "c.log", banner() + "c\n");
    write(&host, "d.log", banner() + "d\n");
    host.sent();
    host.kill();
    // Most file systems give the freed inode to the next file. Rewriting in place keeps it on all of them.
    fs::remove_file(host.path("c.log")).unwrap();
    write(&host, "e.log", banner() + "e\nand more\n");
    write(&host, "d.log", banner() + "D\nand more\n");
    host.start();
    let gaps = host.settled().into_iter().filter(|(_, state)| state != "sent");
    assert_eq!(gaps.collect::<Vec<_>>(), ["c.log", "d.log"].map(|name| (name.into(), "gap".into())));
    host.assert_once(&host.records("s"), &expected);
}

#[tokio::test]
async fn a_file_that_is_replaced_by_a_longer_copy_is_continued() {
    let mut host = Host::new(1, json!({})).await;
    host.start();
    for end in [10, 20, 30] {
        fs::write(host.path(".app.log.tmp"), lines(0..end)).unwrap();
        fs::rename(host.path(".app.log.tmp"), host.path("app.log")).unwrap();
        assert_eq!(host.sent().concat(), lines(0..end));
    }
}

#[tokio::test]
async fn logrotate_before_the_first_start_is_history_and_end_of_file_applies_once() {
    let mut host = Host::new(1, json!({"initialPosition": "END_OF_FILE"})).await;
    host.append("app.log", "archived\n");
    host.logrotate("create, compress");
    host.append("app.log", "old\nhal");
    host.start();
    host.kill();
    host.append("app.log", "f\n");
    host.logrotate("create, compress");
    host.append("app.log", "new\n");
    host.start();
    host.wait_for_metric("stored_records_total", 2.0);
    assert_eq!(host.records("s"), ["half\n", "new\n"]);
    let states = ["app.log", "app.log.1.gz", "app.log.2.gz", "agent.json"].map(|name| host.status(name));
    let expected = [(0, "sent"), (4, "skipped"), (4, "skipped"), (4, "untailed")];
    assert_eq!(states, expected.map(|(code, state)| (Some(code), state.into())));
}
