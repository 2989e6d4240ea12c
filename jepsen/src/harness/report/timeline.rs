//! The report's figure: faults, leaders and each node's latency, on one time axis.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use braid_stream::NodeId;
use maud::{Html, html};

use crate::harness::history::{Action, Api, History, Outcome, Time};
use crate::harness::nemesis::Layer;

const WIDTH: f64 = 1200.0;
const LEFT: f64 = 80.0;
const ROW: f64 = 16.0;
const HEADING: f64 = 30.0;

/// A latency panel spans four powers of ten, from 1 ms to 10 s.
const DECADE: f64 = 28.0;
const PANEL: f64 = 4.0 * DECADE;

/// From Okabe and Ito's palette for colour-blind readers.
const NODE_COLOURS: [&str; 5] = ["#0072b2", "#009e73", "#cc79a7", "#56b4e9", "#f0e442"];
const OUTCOMES: [(&str, &str); 3] = [("ok", "#5b6b7a"), ("fail", "#d62718"), ("unknown", "#e69f00")];

/// Draws from top to bottom.
struct Canvas<'a> {
    history: &'a History,
    end: Time,
    y: f64,
}

pub(super) fn figure(history: &History) -> Html {
    let mut canvas = Canvas { history, end: history.end().max(Time::from_secs(1)), y: 0.0 };
    let mut parts = vec![canvas.heading("Faults"), canvas.faults(), canvas.heading("Leaders"), canvas.leaders()];
    for &node in &history.nodes {
        parts.push(canvas.heading(&format!("Latency of appends and reads through node {node}")));
        parts.push(canvas.latency(node));
    }
    let step_s = [1, 5, 10, 30, 60].into_iter().find(|step| canvas.end.as_secs() / step <= 20).unwrap_or(300);
    html! {
        figure {
            figcaption {
                @for &node in &history.nodes { span { i style={ "background:" (colour(node)) } {} "node " (node) } }
                @for (name, colour) in OUTCOMES { span { i style={ "background:" (colour) } {} (name) } }
            }
            svg viewBox={ "0 0 " (WIDTH + 20.0) " " (canvas.y + 24.0) } role="img" aria-label="Timeline of the run" {
                @for injection in &history.faults {
                    (canvas.bar(injection.began, injection.healed, HEADING, canvas.y - HEADING, "#0000000d", ""))
                }
                @for part in parts { (part) }
                @for second in (0..=canvas.end.as_secs()).step_by(step_s as usize) {
                    text.tick x=(canvas.x(Time::from_secs(second))) y=(canvas.y + 16.0) { (second) " s" }
                }
            }
        }
    }
}

fn colour(node: NodeId) -> &'static str {
    NODE_COLOURS[(node.0 as usize - 1) % NODE_COLOURS.len()]
}

impl Canvas<'_> {
    fn x(&self, time: Time) -> f64 {
        (LEFT + (WIDTH - LEFT) * time.min(self.end).div_duration_f64(self.end)).round()
    }

    /// Reserves `height`, and returns its top.
    fn advance(&mut self, height: f64) -> f64 {
        self.y += height;
        self.y - height
    }

    fn heading(&mut self, text: &str) -> Html {
        html! { text.heading x=(LEFT) y=(self.advance(HEADING) + HEADING - 7.0) { (text) } }
    }

    fn bar(&self, from: Time, to: Time, y: f64, height: f64, fill: &str, tooltip: &str) -> Html {
        let width = (self.x(to) - self.x(from)).max(2.0);
        html! { rect x=(self.x(from)) y=(y) width=(width) height=(height) fill=(fill) { title { (tooltip) } } }
    }

    /// One row for each layer. Neighbours' names alternate between two lines, so that they don't overlap.
    fn faults(&mut self) -> Html {
        let faults = &self.history.faults;
        let layers: BTreeSet<Layer> = faults.iter().map(|injection| injection.step.fault.layer()).collect();
        html! {
            @for layer in layers {
                @let y = self.advance(2.0 * ROW + 4.0);
                text.label x=(LEFT - 6.0) y=(y + ROW + 3.0) { (layer) }
                @let in_layer = faults.iter().filter(|injection| injection.step.fault.layer() == layer);
                @for (nth, injection) in in_layer.enumerate() {
                    @let y = y + (nth % 2) as f64 * ROW;
                    @let tooltip = format!("{injection}: {}", injection.effect);
                    (self.bar(injection.began, injection.healed, y, ROW - 2.0, "#f3b9a0", &tooltip))
                    text x=(self.x(injection.began) + 3.0) y=(y + 11.0) { (injection.step) title { (tooltip) } }
                }
            }
        }
    }

    /// One row for each Raft group. A term lasts until the next one is seen.
    fn leaders(&mut self) -> Html {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        self.history.leaders.iter().for_each(|term| groups.entry(term.group).or_default().push(term));
        html! {
            @for (group, terms) in groups {
                @let y = self.advance(ROW);
                text.label x=(LEFT - 6.0) y=(y + 11.0) { "group " (group) }
                @for (nth, term) in terms.iter().enumerate() {
                    @let until = terms.get(nth + 1).map_or(self.end, |next| next.at);
                    @let tooltip = format!("node {}, term {}, from {:.1?}", term.node, term.term, term.at);
                    (self.bar(term.at, until, y, ROW - 3.0, colour(term.node), &tooltip))
                }
            }
        }
    }

    /// A dot for each call, at its invocation. Calls that share a dot are drawn once, which bounds the page's size.
    fn latency(&mut self, node: NodeId) -> Html {
        let bottom = self.advance(PANEL) + PANEL;
        let mut dots: [BTreeSet<(u32, u32)>; 3] = Default::default();
        for op in self.history.ops.iter().filter(|op| op.node == Some(node) && op.api != Api::Subscription) {
            if matches!(op.action, Action::Append { .. } | Action::Read { .. }) {
                let decades = ((op.completed - op.invoked).as_secs_f64() * 1e3).log10().clamp(0.0, 4.0);
                let outcome = match op.outcome {
                    Outcome::Ok => 0,
                    Outcome::Fail(_) => 1,
                    Outcome::Unknown(_) => 2,
                };
                dots[outcome].insert((self.x(op.invoked) as u32 / 2 * 2, (bottom - decades * DECADE) as u32 / 2 * 2));
            }
        }
        html! {
            @for (decade, label) in ["1 ms", "10 ms", "100 ms", "1 s", "10 s"].into_iter().enumerate() {
                @let y = bottom - decade as f64 * DECADE;
                line x1=(LEFT) x2=(WIDTH) y1=(y) y2=(y) {}
                text.label x=(LEFT - 6.0) y=(y + 4.0) { (label) }
            }
            @for (dots, (_, colour)) in dots.iter().zip(OUTCOMES) {
                @let path = dots.iter().fold(String::new(), |mut path, (x, y)| {
                    write!(path, "M{x} {y}h1.6").expect("a string grows");
                    path
                });
                path d=(path) stroke=(colour) stroke-width="1.6" {}
            }
        }
    }
}
