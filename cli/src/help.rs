//! The layout of `--help`: where to start, the commands in groups, and paragraphs that fit the terminal.

use clap::Command;

use crate::exit::EXIT_CODES;

const START_HERE: &str = "\
Start here:
  braid dev                      three nodes and a web console
  braid stream create clicks --shards 4
  braid put clicks 'hello' --key me
  braid tail clicks --from trim-horizon

Something is wrong:
  braid doctor                   what it is, and how to fix it";

/// Each heading ends with "Commands", as in a subcommand's help. Tests find the commands by that.
const GROUPS: &[(&str, &[&str])] = &[
    ("Stream Commands", &["stream", "shard", "scale", "put", "get", "tail", "generate", "consumer", "group", "kcl"]),
    ("SQL Commands", &["sql", "query", "alert", "schema", "reference", "dashboard"]),
    ("Pipeline Commands", &["agent", "source", "mirror", "delivery", "trigger", "channel"]),
    ("Device Commands", &["thing", "rule", "job", "tunnel", "device"]),
    ("Server Commands", &["dev", "node", "worker", "gateway", "console"]),
    (
        "Operator Commands",
        &["doctor", "cluster", "safe-to-stop", "backup", "restore", "storage", "access", "audit", "debug", "bench"],
    ),
    ("Shell Commands", &["completions", "man"]),
];

/// The widest that help gets, on any terminal.
const WIDTH_MAX: usize = 100;

/// `width`: `None` for that of the terminal.
pub fn lay_out(braid: Command, width: Option<usize>) -> Command {
    let fit = |command: Command| match width {
        Some(width) => command.term_width(width),
        None => command.max_term_width(WIDTH_MAX),
    };
    let mut template = format!("{START_HERE}\n\n{{about-with-newline}}\n{{usage-heading}} {{usage}}\n");
    for (heading, names) in GROUPS {
        let members = names.iter().map(|name| {
            let about = braid.find_subcommand(name).and_then(Command::get_about).cloned();
            Command::new(*name).about(about.unwrap_or_default())
        });
        let group = Command::new("braid").disable_help_subcommand(true).subcommands(members);
        let listing = fit(group).help_template("{subcommands}").render_help().to_string();
        template += &format!("\n{heading}:\n{}\n", listing.trim_end());
    }
    template += "\nOptions:\n{options}{after-help}";
    fit(flowing(braid)).help_template(template)
}

pub fn exit_codes() -> String {
    let codes = EXIT_CODES.iter().map(|(exit, text)| format!("\n  {:>3}  {text}", *exit as u8));
    codes.fold("Exit codes:".to_string(), |help, line| help + &line)
}

/// The command, with descriptions that fit any terminal: clap wraps each paragraph anew. Indented lines stay.
fn flowing(command: clap::Command) -> clap::Command {
    let about = command.get_long_about().map(|text| flow(&text.to_string()));
    let command = if let Some(about) = about { command.long_about(about) } else { command };
    command.mut_subcommands(flowing)
}

fn flow(text: &str) -> String {
    let mut flowing = String::new();
    let mut breaks = true;
    for line in text.lines() {
        let stays = line.is_empty() || line.starts_with(' ');
        if !flowing.is_empty() {
            flowing.push(if breaks || stays { '\n' } else { ' ' });
        }
        flowing.push_str(line);
        breaks = stays;
    }
    flowing
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn help_says_where_to_start_and_has_each_command_in_one_group() {
        let braid = crate::Cli::command();
        let mut names = Vec::from_iter(braid.get_subcommands().map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| *names).copied());
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, names);
        let help = lay_out(braid.clone(), Some(80)).render_help().to_string();
        assert!(help.starts_with("Start here:\n"), "{help}");
        for expected in names.into_iter().chain(["--endpoint", "--output", "--version"]) {
            assert!(help.contains(&format!(" {expected} ")), "{expected} is missing:\n{help}");
        }
    }

    #[test]
    fn paragraphs_flow_and_examples_stay() {
        let text = "One\ntwo.\n\nExamples:\n  a b\n  c";
        assert_eq!(flow(text), "One two.\n\nExamples:\n  a b\n  c");
    }
}
