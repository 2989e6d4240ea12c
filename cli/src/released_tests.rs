//! Every command, flag, variable and setting of a release is still accepted, at least as an alias (`tests/releases/README.md`).

use braid_node::config;
use clap::{Arg, CommandFactory};

use crate::Cli;

fn names(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let variable = argument.get_env().map(|name| name.to_string_lossy().into_owned());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).chain(variable).collect()
}

/// The lines of this file in all releases.
fn released(file: &str) -> Vec<String> {
    let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases")).unwrap();
    let releases = entries.map(|entry| entry.unwrap().path()).filter(|path| path.join("stored.tar.gz").exists());
    let text: String = releases.map(|release| std::fs::read_to_string(release.join(file)).unwrap()).collect();
    assert!(!text.is_empty());
    text.lines().map(str::to_owned).collect()
}

#[test]
fn released_commands_flags_and_variables_remain() {
    let mut root = Cli::command();
    root.build();
    for line in released("flags.txt") {
        let (path, flags) = line.split_once(':').unwrap();
        let command = path.split(' ').skip(1).try_fold(&root, |command, name| command.find_subcommand(name));
        let command = command.unwrap_or_else(|| panic!("{path} is gone"));
        let accepted: Vec<String> = command.get_arguments().flat_map(names).collect();
        for flag in flags.split_whitespace() {
            assert!(accepted.iter().any(|name| name == flag), "{path} has lost {flag}");
        }
    }
}

#[test]
fn released_settings_remain() {
    for name in released("settings.txt") {
        assert!(config::find(&name).is_some(), "the setting {name} is gone");
    }
}
