//! The HTML report: one file without scripts or external resources. `maud` escapes every text in it.

use maud::{DOCTYPE, Html, html};

use super::{FAULTS, OUTAGES, Table, faults, operations, outages, summary, timeline};
use crate::harness::checker::Verdict;
use crate::harness::history::History;
use crate::harness::plan::Plan;

/// The page for one round. `command` repeats the round.
pub fn html(plan: &Plan, command: &str, history: &History, verdict: &Verdict) -> String {
    let title = format!("Braid under faults: {}, seed {}", crate::harness::name(&plan.preset), plan.seed);
    let workloads: Vec<String> = plan.workloads.iter().map(ToString::to_string).collect();
    let outages = outages(history, verdict);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped_const(include_str!("page.css"))) }
            }
            body {
                h1 { (title) }
                p.verdict.valid[verdict.is_valid()] { (summary(history, verdict)) }
                @if plan.skip_fsync { p { strong { "The nodes skipped fsync on purpose, so this run must find lost records." } } }
                p {
                    (plan.nodes) " nodes with TLS, "
                    @if plan.rootless { "behind loopback proxies" } @else { "in network namespaces" }
                    ". Workloads: " (workloads.join(", ")) "."
                    @for (fault, need) in &plan.left_out { " Left out: " (fault) ", which needs " (need) "." }
                }
                @for (anomaly, finding) in &verdict.findings.0 {
                    h3.violation { (anomaly) ": " (finding.count) }
                    ul { @for line in finding.lines() { li { (line) } } }
                }
                @if !verdict.is_valid() {
                    p { "jepsen/src/harness/checker/mod.rs defines each violation. The nodes' logs are beside this file." }
                }
                h2 { "Timeline" }
                (timeline::figure(history))
                h2 { "Faults" }
                p { (FAULTS) }
                (table(&faults(history, verdict), 3))
                @if !outages.rows.is_empty() {
                    h2 { "Availability" }
                    p { (OUTAGES) }
                    (table(&outages, 1))
                }
                h2 { "Operations" }
                (table(&operations(history), 3))
                h2 { "Repeat this run" }
                p { "The command plays the same faults. The timing of real processes differs from run to run." }
                pre { (command) }
            }
        }
    };
    page.into_string()
}

/// The first `text_columns` hold text, the others numbers.
fn table(table: &Table, text_columns: usize) -> Html {
    html! {
        table {
            tr { @for (nth, name) in table.header.iter().enumerate() { th.number[nth >= text_columns] { (name) } } }
            @for row in &table.rows {
                tr.continued[row[0].is_empty()] {
                    @for (nth, cell) in row.iter().enumerate() { td.number[nth >= text_columns] { (cell) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_node_stays_text() {
        let rows = vec![vec!["<script>".to_owned()]];
        assert!(table(&Table { header: vec!["errors"], rows }, 1).into_string().contains("&lt;script&gt;"));
    }
}
