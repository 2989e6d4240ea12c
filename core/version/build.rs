//! Finds the commit that is checked out. For sources without their repository, set `BUILD_COMMIT`.

#![allow(clippy::disallowed_methods)] // a build script

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let given = std::env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    println!("cargo::rustc-env=BUILD_COMMIT={}", given.or_else(checked_out).as_deref().unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Sources that were unpacked inside another repository must not take its commit.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // A checkout changes HEAD, and a commit changes its log. Cargo would run this again and again for a missing file.
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--path-format=absolute", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
