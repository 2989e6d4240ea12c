//! Workers that come and go.

use std::path::Path;

use braid_jepsen::cluster::signal;
use rustix::process::Signal;

use super::dev::Dev;
use super::shell::{BRAID, Shell, records};

pub fn a_second_worker_and_a_restart_neither_lose_nor_duplicate(dev: &Dev) {
    let (shell, describe) = (&dev.shell, "braid delivery describe shared");
    shell.create_stream("shared", &records(0..300));
    // Each change meets some records in files and the rest in a buffer.
    shell.run("braid delivery create shared --stream shared --to file://$PWD/shared --every 15m --batch-bytes 1KiB");
    shell.until("find shared", &[".jsonl"]);

    let _second = shell.spawn("braid worker --name second --allow-directory . --exit-with-stdin", "second.log");
    shell.put("shared", &records(300..600));
    shell.until(describe, &["second: 1 shard"]);

    signal(dev.worker(), Signal::TERM);
    shell.put("shared", &records(600..900));
    shell.until("cat dev.log", &["is restarted"]);
    shell.until("grep -c '^  worker' dev.log", &["2"]);
    shell.until(describe, &["second: 1 shard"]);
    shell.run("braid delivery update shared --every 0s");
    shell.assert_delivered("shared", &records(0..900));
}

pub fn the_worker_stops_with_dev(dev: &mut Dev) {
    let process = Path::new("/proc").join(dev.worker().to_string());
    assert!(process.exists());
    assert!(dev.stop().success());
    assert!(!process.exists());
}

#[test]
fn without_the_workers_program_dev_still_runs() {
    let (mut shell, alone) = (Shell::new(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    std::fs::hard_link(BRAID, alone.path().join("braid")).unwrap();
    let path = alone.path().display().to_string();
    shell.run(&format!("ln -s $(type -P bash rm) '{path}'"));
    shell.variables.insert("PATH", path);
    shell.expect("braid worker", 1, "braid-worker is neither beside braid nor on PATH");
    assert!(Dev::start(shell).shell.read("dev.log").contains("Deliveries, triggers and queries won't run"));
}
