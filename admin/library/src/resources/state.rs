//! A resource's state, from its workers' reports.
//!
//! Invariant: it is running only if every worker has checked the destination of its current version.

use std::fmt;
use std::time::SystemTime;

use braid_client::{Resource, WorkerReport};
use braid_pipeline::Blocker;

use crate::text::escaped;

const CONFIGURATION: &str = "Create or edit worker.toml where `braid dev` runs, or the package's /etc/braid/worker.toml. \
                             The worker reloads it by itself.";

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum State {
    Running,
    Starting,
    Waiting {
        reason: String,
        since: Option<SystemTime>,
    },
    /// Its owner lacks a right, or its secrets can't be decrypted.
    Denied(String),
    NoWorker,
    Pausing,
    Paused,
    /// The caller may list it, but not describe it.
    Hidden,
}

impl State {
    pub fn new(resource: &Resource) -> State {
        match &resource.denied {
            _ if resource.uid.is_empty() => State::Hidden,
            _ if resource.paused && resource.workers.is_empty() => State::Paused,
            _ if resource.paused => State::Pausing,
            Some(reason) => State::Denied(reason.clone()),
            None => State::from_reports(&resource.workers, resource.version),
        }
    }

    fn from_reports(reports: &[WorkerReport], version: u64) -> State {
        let current = reports.iter().filter(|report| report.version >= version);
        let waits = current.filter_map(|report| Some((report.waiting_since, report.waiting.clone()?)));
        // A wait that needs an operator comes first, and then the longest.
        match waits.min_by_key(|(since, reason)| (Blocker::find(reason).is_none(), *since, reason.clone())) {
            Some((since, reason)) => State::Waiting { reason, since },
            None if reports.is_empty() => State::NoWorker,
            None if reports.iter().all(|report| report.ready && report.version >= version) => State::Running,
            None => State::Starting,
        }
    }

    /// For JSON. Scripts rely on these.
    pub fn name(&self) -> &'static str {
        match self {
            State::Running => "running",
            State::Starting => "starting",
            State::Waiting { .. } => "waiting",
            State::Denied(_) => "denied",
            State::NoWorker => "no_worker",
            State::Pausing => "pausing",
            State::Paused => "paused",
            State::Hidden => "hidden",
        }
    }

    pub fn reason(&self) -> Option<&str> {
        match self {
            State::Waiting { reason, .. } | State::Denied(reason) => Some(reason),
            _ => None,
        }
    }

    pub fn blocker(&self) -> Option<Blocker> {
        if let State::Waiting { reason, .. } = self { Blocker::find(reason) } else { None }
    }

    pub fn since(&self) -> Option<SystemTime> {
        if let State::Waiting { since, .. } = self { *since } else { None }
    }

    /// The user's next step.
    pub fn advice(&self, Resource { kind, name, .. }: &Resource) -> Option<String> {
        if self.blocker().is_some() {
            let remedies =
                remedies(self, name).into_iter().map(|(instruction, command)| format!("{instruction} `{command}`."));
            return Some(Vec::from_iter(remedies).join(" "));
        }
        Some(match self {
            State::Running | State::Pausing | State::Hidden => return None,
            State::Starting => format!("No worker has checked it yet. See: braid {kind} describe {name}"),
            State::Waiting { reason, .. } if reason.contains("`directories`") => {
                format!("{CONFIGURATION} Its first line could be: directories = [\"/THAT/DIRECTORY\"]")
            }
            State::Waiting { reason, .. } if reason.contains("worker's configuration") => CONFIGURATION.into(),
            State::Waiting { reason, .. } if reason.starts_with("the SQL") && kind == "alert" => {
                format!("Nothing is lost. Change its condition or --schema: braid {kind} update {name} --when …")
            }
            State::Waiting { reason, .. } if reason.starts_with("the SQL") => {
                format!("Nothing is lost. Change its SQL or --schema: braid {kind} update {name} \"SELECT …\"")
            }
            State::Waiting { .. } if kind == "trigger" => format!(
                "The workers keep trying. To set failing records aside: braid trigger update {name} --retries 3 --bisect"
            ),
            State::Waiting { .. } => "The workers keep trying. It continues by itself once the cause is fixed.".into(),
            State::Denied(_) => format!("Fix that, or become its owner: braid {kind} update {name}"),
            State::NoWorker => "Start one: `braid worker`, or `systemctl enable --now braid-worker`.".into(),
            State::Paused => format!("To continue: braid {kind} resume {name}"),
        })
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.reason()) {
            (State::NoWorker, _) => f.write_str("no worker runs it"),
            (_, Some(reason)) => write!(f, "{}: {}", self.name(), escaped(reason)),
            (_, None) => f.write_str(self.name()),
        }
    }
}

/// What an operator can do about a blocker: each a sentence that ends with a colon, and its command.
pub(crate) fn remedies(state: &State, name: &str) -> Vec<(&'static str, String)> {
    let Some(blocker) = state.blocker() else { return Vec::new() };
    // Only the worker knows which tables are affected.
    let mut quoted = state.reason().unwrap_or_default().split('`');
    let reload = quoted.rfind(|text| is_reload_command(text)).map(escaped);
    let remedies: &[_] = match blocker {
        Blocker::LostRows => &[("Restore a later state of the database, or go on without these rows:", "accept-loss")],
        Blocker::LostPositions => &[
            ("Restore braid_positions from the table's backup. Or, if the table has none of these rows:", "reload"),
            ("To load none of them again:", "accept-loss"),
        ],
        Blocker::FormerDestination => &[(
            "Repair the former destination. Or send the batch to the new one, although the former may hold some of its records:",
            "abandon-batch",
        )],
        Blocker::LostCommits => {
            let instruction = "Bring back the table's later state. Or deliver again from the arrival of the oldest lost record; `latest` accepts the loss:";
            return vec![(instruction, format!("braid delivery reset {name} --to TIME"))];
        }
        Blocker::StoppedTables => {
            return Vec::from_iter(reload.map(|command| ("Fix the cause, and reload these tables:", command)));
        }
        Blocker::LostChanges if reload.is_some() => {
            let accept = ("Or go on without these changes:", format!("braid source resolve {name} --accept-loss"));
            return reload.map(|command| ("Reload these tables:", command)).into_iter().chain([accept]).collect();
        }
        Blocker::LostChanges => {
            &[("Take a new snapshot of all tables:", "reload"), ("Or go on without these changes:", "accept-loss")]
        }
        _ => &[],
    };
    let kind = if blocker == Blocker::LostChanges { "source" } else { "delivery" };
    remedies.iter().map(|(instruction, flag)| (*instruction, format!("braid {kind} resolve {name} --{flag}"))).collect()
}

/// Whether a shell would only run `braid source resolve`. A reason also quotes tables' names, which may hold backticks.
fn is_reload_command(text: &str) -> bool {
    let Some(arguments) = text.strip_prefix("braid source resolve ") else { return false };
    let mut characters = arguments.chars();
    let mut is_quoted = false;
    while let Some(character) = characters.next() {
        match character {
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted || character.is_alphanumeric() || " _-./".contains(character) => {}
            '\\' if characters.next() == Some('\'') => {}
            _ => return false,
        }
    }
    !is_quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tables_name_never_becomes_a_command() {
        assert!(is_reload_command("braid source resolve shop --reload --table public.orders"));
        assert!(is_reload_command(r#"braid source resolve shop --reload --table 'public."$(it'\''s)"'"#));
        assert!(!is_reload_command("braid source resolve shop; reboot"));
        assert!(!is_reload_command(r#"braid source resolve shop --reload --table 'public."a"#));
        assert!(!is_reload_command(r"braid source resolve '\'' '; reboot; ' '\''"));
    }

    fn report(version: u64, ready: bool, waiting: Option<&str>) -> WorkerReport {
        let mut report = WorkerReport::default();
        (report.version, report.ready, report.waiting) = (version, ready, waiting.map(String::from));
        report
    }

    #[test]
    fn only_reports_on_the_current_version_give_a_verdict() {
        for (reports, expected) in [
            (vec![], "no worker runs it"),
            (vec![report(2, true, None)], "running"),
            (vec![report(2, false, None)], "starting"),
            (vec![report(2, true, None), report(1, true, None)], "starting"),
            (vec![report(1, false, Some("wrong password"))], "starting"),
            (vec![report(2, true, None), report(2, true, Some("disk\nfull"))], r"waiting: disk\nfull"),
        ] {
            assert_eq!(State::from_reports(&reports, 2).to_string(), expected);
        }
    }
}
