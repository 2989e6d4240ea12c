//! Presents a history and its verdict: as text for the terminal, and as one HTML page.

mod page;
mod timeline;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use comfy_table::presets;

pub use self::page::html;
use super::checker::Verdict;
use super::checker::availability::Service;
use super::history::{Action, History, Injection, Op, Outcome};
use super::nemesis::Step;

/// A table, for both formats.
struct Table {
    header: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::ASCII_MARKDOWN).set_header(&self.header).add_rows(&self.rows);
        writeln!(f, "{table}")
    }
}

const FAULTS: &str = "Faults, with times in seconds. The last two columns need the probe workload, and count until the \
                      cluster has settled. The write outage is that of the worst shard through the best node.";

const OUTAGES: &str = "Outages in seconds: the longest time in which a shard served no such call through a node. \
                       A star marks a node that need not serve. The limit excludes one --pace.";

/// The result of a round, for the terminal.
pub fn text(history: &History, verdict: &Verdict) -> String {
    let mut text = format!("\n{FAULTS}\n{}\n", faults(history, verdict));
    let outages = outages(history, verdict);
    if !outages.rows.is_empty() {
        text += &format!("{OUTAGES}\n{outages}\n");
    }
    for (anomaly, finding) in &verdict.findings.0 {
        text += &format!("VIOLATION {anomaly}: {}\n", finding.count);
        text.extend(finding.lines().map(|line| format!("  {line}\n")));
    }
    text + &summary(history, verdict) + "\n"
}

fn summary(history: &History, verdict: &Verdict) -> String {
    format!(
        "{}: {} operations and {} acknowledged records in {:.0} s",
        if verdict.is_valid() { "Valid" } else { "INVALID" },
        history.ops.len(),
        history.acknowledged(),
        history.end().as_secs_f64(),
    )
}

fn seconds(time: Duration) -> String {
    format!("{:.1}", time.as_secs_f64())
}

/// One row for each node under each fault that has a promise.
fn outages(history: &History, verdict: &Verdict) -> Table {
    let mut header = vec!["fault", "limit", "node"];
    header.extend(Service::ALL.map(Service::name));
    header.extend(["any, after the repair", "/readyz fails after", "then refuses in", "times elected"]);
    let mut rows = Vec::new();
    for (injection, availability) in history.faults.iter().zip(&verdict.availability) {
        let Some(promise) = injection.promise else { continue };
        for (nth, (id, node)) in availability.nodes.iter().enumerate() {
            let mut row =
                if nth == 0 { vec![injection.to_string(), seconds(promise.within)] } else { vec![String::new(); 2] };
            row.push(format!("{id}{}", if promise.victim == Some(*id) { " *" } else { "" }));
            row.extend(node.during.into_iter().chain([node.after]).map(seconds));
            row.extend([node.unready_after, node.refuses_in].map(|time| time.map(seconds).unwrap_or_default()));
            row.push(node.elected.to_string());
            rows.push(row);
        }
    }
    Table { header, rows }
}

fn faults(history: &History, verdict: &Verdict) -> Table {
    let row = |(nth, injection): (usize, &Injection)| {
        let availability = verdict.availability.get(nth);
        vec![
            injection.step.to_string(),
            injection.target.clone(),
            injection.effect.to_string(),
            seconds(injection.began),
            seconds(injection.healed - injection.began),
            availability.map(|all| seconds(all.write_outage)).unwrap_or_default(),
            availability.map(|all| all.leader_changes.to_string()).unwrap_or_default(),
        ]
    };
    Table {
        header: vec!["fault", "target", "effect", "start", "length", "write outage", "new leaders"],
        rows: history.faults.iter().enumerate().map(row).collect(),
    }
}

/// One row for each kind of operation and API.
fn operations(history: &History) -> Table {
    let mut counts: BTreeMap<_, ([u64; 3], BTreeMap<&str, u64>)> = BTreeMap::new();
    for op in &history.ops {
        let (outcomes, errors) = counts.entry((kind(op), op.api)).or_default();
        let (column, error) = match &op.outcome {
            Outcome::Ok => (0, None),
            Outcome::Fail(code) => (1, Some(code)),
            Outcome::Unknown(code) => (2, Some(code)),
        };
        outcomes[column] += 1;
        error.into_iter().for_each(|code| *errors.entry(code).or_default() += 1);
    }
    let rows = counts.into_iter().map(|((kind, api), (outcomes, errors))| {
        let errors: Vec<String> = errors.iter().map(|(code, count)| format!("{code} {count}")).collect();
        let mut row = vec![kind.to_owned(), format!("{api:?}"), errors.join(", ")];
        row.extend(outcomes.map(|count| count.to_string()));
        row
    });
    Table { header: vec!["operation", "through", "errors", "ok", "fail", "unknown"], rows: rows.collect() }
}

fn kind(op: &Op) -> &'static str {
    match op.action {
        Action::Append { .. } => "append",
        Action::Read { .. } => "read",
        Action::FinalRead { .. } => "final read",
        Action::Consume { .. } => "consume",
        Action::Delivered { .. } => "list deliveries",
        Action::Register { .. } => "register",
        Action::Reshard => "split or merge",
        Action::Heartbeat => "group heartbeat",
        Action::Ready => "readiness",
    }
}

/// The sums over all rounds of a run.
#[derive(Default)]
pub struct Totals {
    rounds: usize,
    pub invalid_rounds: usize,
    time: Duration,
    operations: usize,
    acknowledged: usize,
    faults: BTreeMap<Step, usize>,
}

impl Totals {
    pub fn add(&mut self, history: &History, verdict: &Verdict) {
        self.rounds += 1;
        self.invalid_rounds += usize::from(!verdict.is_valid());
        self.time += history.end();
        self.operations += history.ops.len();
        self.acknowledged += history.acknowledged();
        history
            .faults
            .iter()
            .filter(|injection| injection.effect.count > 0)
            .for_each(|injection| *self.faults.entry(injection.step).or_default() += 1);
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals { rounds, invalid_rounds, operations, acknowledged, .. } = self;
        let faults: Vec<String> = self.faults.iter().map(|(fault, count)| format!("{fault} {count}")).collect();
        writeln!(f, "Faults that had an effect: {}", faults.join(", "))?;
        write!(
            f,
            "Total: {} of {rounds} rounds valid; {operations} operations \
             and {acknowledged} acknowledged records in {:.0} s",
            rounds - invalid_rounds,
            self.time.as_secs_f64()
        )
    }
}
