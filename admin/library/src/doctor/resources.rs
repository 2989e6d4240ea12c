//! Findings about deliveries, triggers, queries, alerts and channels.
//!
//! `braid cluster health` leaves them out: it gates restarts of nodes, which a destination's outage must not block.

use std::time::Duration;

use braid_client::{Client, Resource};
use braid_health::words::capital;
use braid_pipeline::{Alert, Blocker, Delivery, KINDS, Mirror, Query, Source, Spec};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Finding, Step, Urgency, unexamined};
use crate::Error;
use crate::mirrors::kinesis_progress;
use crate::resources::{Positions, State, delivery_spec, failures, lag, remedies};
use crate::text::{age_text, counted, escaped};

/// For the list, and again for the details. The doctor must answer when the cluster doesn't.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const SUBJECT: &str = "Some deliveries, triggers and queries";
const FETCHED_AT_ONCE: usize = 16;
/// With less time until retention removes a record, somebody has to act now.
const LOST_SOON: Duration = Duration::from_secs(3_600);

struct Case {
    kind: String,
    name: String,
    stream: String,
    state: State,
    /// `None` if it could not be fetched.
    backlog: Option<Backlog>,
    expired: u64,
    has_failures: bool,
    /// If it is a database copy.
    copied_source: Option<String>,
    /// The findings that only its kind can have.
    own_findings: Vec<Finding>,
}

#[derive(Copy, Clone, Default)]
struct Backlog {
    records: u64,
    behind: Duration,
    lost_in: Option<Duration>,
    lost: u64,
}

pub async fn examine(client: &Client) -> Vec<Finding> {
    let (resources, unlisted) = timeout(FETCH_TIMEOUT, list(client))
        .await
        .unwrap_or_else(|_| (Vec::new(), Some(unexamined::finding(SUBJECT, "the request timed out"))));
    let deadline = Instant::now() + FETCH_TIMEOUT;
    let (mirrors, resources): (Vec<_>, Vec<_>) = resources
        .into_iter()
        .partition(|resource| resource.kind == Mirror::KIND || kinesis_progress(resource).is_some());
    let (sources, resources): (Vec<_>, Vec<_>) =
        resources.into_iter().partition(|resource| resource.kind == Source::KIND);
    // Collected, because a stream that holds this closure could not be sent between threads.
    let cases = stream::iter(Vec::from_iter(resources.iter().map(|resource| Case::fetch(client, resource, deadline))));
    let mut findings = diagnose(&cases.buffered(FETCHED_AT_ONCE).collect::<Vec<_>>().await);
    for source in &sources {
        findings.extend(super::sources::examine(client, source, deadline).await);
    }
    for mirror in &mirrors {
        findings.extend(super::mirrors::examine(client, mirror, deadline).await);
    }
    match unlisted {
        Some(finding) => findings.push(finding),
        // Only a complete list shows that a copy has no mirror.
        None => findings.extend(super::mirrors::examine_leftovers(client, &mirrors, deadline).await),
    }
    findings
}

/// The resources of all kinds, and why some are missing.
async fn list(client: &Client) -> (Vec<Resource>, Option<Finding>) {
    let (mut resources, mut unlisted) = (Vec::new(), None);
    for kind in KINDS {
        match crate::resources::list(client, kind.name).await {
            Ok(listed) => resources.extend(listed),
            Err(error) => unlisted = unlisted.or_else(|| Some(unexamined::from_error(SUBJECT, &error.into()))),
        }
    }
    let hidden = resources.extract_if(.., |resource| State::new(resource) == State::Hidden).count();
    let denied = || unexamined::note(SUBJECT, &format!("this key may not describe {hidden} of them"));
    (resources, unlisted.or((hidden > 0).then(denied)))
}

fn diagnose(cases: &[Case]) -> Vec<Finding> {
    let (idle, others): (Vec<&Case>, Vec<&Case>) = cases.iter().partition(|case| case.state == State::NoWorker);
    // They have one cause, so the most pressing one stands for all.
    let pressing = idle.iter().min_by_key(|case| case.backlog.and_then(|lag| lag.lost_in).unwrap_or(Duration::MAX));
    let mut findings = Vec::from_iter(pressing.and_then(|case| case.stall()));
    if idle.len() > 1 {
        findings[0].summary += &format!(" The same goes for {}.", counted(idle.len() as u64 - 1, "other"));
    }
    findings.extend(others.into_iter().filter_map(Case::stall));
    findings.extend(cases.iter().flat_map(Case::undelivered));
    findings.extend(cases.iter().flat_map(|case| case.own_findings.clone()));
    findings
}

impl Case {
    async fn fetch(client: &Client, resource: &Resource, deadline: Instant) -> Case {
        let mut case = Case {
            kind: resource.kind.clone(),
            name: resource.name.clone(),
            stream: resource.source.clone(),
            state: State::new(resource),
            backlog: None,
            expired: 0,
            has_failures: false,
            copied_source: delivery_spec(resource).and_then(|spec| Some(spec.copy?.source)),
            own_findings: Vec::new(),
        };
        let details = async {
            case.backlog = lag(client, resource).await.ok().map(|lag| Backlog {
                records: lag.unread_records,
                behind: lag.behind,
                lost_in: lag.lost_in,
                lost: lag.lost_records,
            });
            let positions = Positions::in_source(client, resource).await;
            if resource.kind == Alert::KIND
                && let Ok(positions) = &positions
            {
                case.own_findings = super::alerts::diagnose(resource, positions);
                case.own_findings.extend(super::alerts::examine_notifications(client, resource).await);
            }
            let Positions { totals, query, .. } = positions.unwrap_or_default();
            // The records after a query's end don't wait for it.
            case.backlog.take_if(|_| query.is_some_and(|query| query.is_complete));
            case.expired = totals.expired;
            // A row that fails when it is loaded again stays among the delivered in the totals.
            if totals.failed > 0 || resource.kind == Delivery::KIND {
                let waiting = failures::visit_unaccepted::<Error>(client, resource, Some(1), |_| Ok(())).await;
                case.has_failures = waiting.map_or(totals.failed > 0, |count| count > 0);
            }
        };
        // The state is worth a finding without the details.
        let _ = timeout_at(deadline, details).await;
        case
    }

    fn title(&self) -> String {
        format!("{} {}", capital(&self.kind), self.name)
    }

    fn step(&self, instruction: &str, verb: &str) -> Step {
        Step::run(instruction, format!("braid {} {verb} {}", self.kind, self.name))
    }

    /// For a database copy that has lost records.
    fn reload(&self) -> Option<Step> {
        let command = format!("braid source resolve {} --reload", self.copied_source.as_ref()?);
        Some(Step::run("The copy lacks these changes until you run:", command))
    }

    /// Why records pile up, and how long retention leaves.
    fn stall(&self) -> Option<Finding> {
        let Backlog { records, behind, lost_in, lost } = self.backlog.unwrap_or_default();
        // More than half of the retention has passed.
        let at_risk = lost > 0 || lost_in.is_some_and(|left| left < behind);
        let (cause, step) = self.cause(at_risk.then_some(behind))?;
        let urgency = match self.state {
            _ if lost > 0 || at_risk && lost_in.is_some_and(|left| left < LOST_SOON) => Urgency::Now,
            _ if matches!(self.state.blocker(), Some(Blocker::LostRows | Blocker::LostCommits)) => Urgency::Now,
            State::Paused | State::Pausing if !at_risk => Urgency::Note,
            _ => Urgency::Soon,
        };
        let stream = &self.stream;
        let has_stopped_tables = self.state.blocker() == Some(Blocker::StoppedTables);
        let is_alert = self.kind == Alert::KIND;
        let impact = match lost_in {
            _ if lost > 0 => format!("{} expired, or were lost, before delivery.", counted(lost, "record")),
            _ if is_alert => {
                "No alarm reaches anybody meanwhile. They follow later, unless retention removes their records.".into()
            }
            _ if has_stopped_tables => "These tables differ from the source's. The others go on.".into(),
            Some(left) => {
                let (records, left) = (counted(records, "record"), age_text(left));
                format!("Stream {stream} holds {records} for it. Retention removes the first in {left}.")
            }
            None => format!("Records wait in stream {stream} until retention removes them."),
        };
        let more_time = Step::run("To gain time:", format!("braid stream update {stream} --retention DURATION"));
        let remedies = remedies(&self.state, &self.name).into_iter();
        let mut steps = Vec::from_iter(remedies.map(|(instruction, command)| Step::run(instruction, command)));
        if steps.is_empty() {
            steps.push(step);
        }
        if lost > 0
            && let Some(reload) = self.reload()
        {
            steps.insert(0, reload);
        }
        steps.extend((!has_stopped_tables && !is_alert).then_some(more_time));
        Some(Finding::new(urgency, format!("{} {cause}.", self.title()), impact, steps))
    }

    fn cause(&self, far_behind: Option<Duration>) -> Option<(String, Step)> {
        let start_worker = |instruction: &str| Step::run(instruction, "systemctl enable --now braid-worker");
        Some(match &self.state {
            State::Waiting { reason, since } => {
                let age = age_text(since.and_then(|since| since.elapsed().ok()).unwrap_or_default());
                let step = self.step("Fix that, and it continues by itself. Its settings:", "describe");
                (format!("has been waiting for {age}: {}", escaped(reason)), step)
            }
            State::Denied(reason) => {
                let step = self.step("Fix that, and it continues by itself. Or become its owner:", "update");
                (format!("is denied: {}", escaped(reason)), step)
            }
            State::Hidden => return None,
            State::NoWorker => ("has no worker".into(), start_worker("Run `braid worker`, or with the package:")),
            State::Paused | State::Pausing => ("is paused".into(), self.step("To continue:", "resume")),
            State::Running | State::Starting if self.kind == Alert::KIND => return None,
            State::Running | State::Starting if self.kind == Query::KIND => {
                let step = Step::manual(
                    "One worker runs a query. If it isn't catching up, see its ceiling in docs/use/queries.md.",
                );
                (format!("is {} behind", age_text(far_behind?)), step)
            }
            State::Running | State::Starting => {
                (format!("is {} behind", age_text(far_behind?)), start_worker("If it isn't catching up, add a worker:"))
            }
        })
    }

    /// Records that the workers have passed without delivering them.
    fn undelivered(&self) -> impl Iterator<Item = Finding> {
        let has_replay = ![Query::KIND, Alert::KIND].contains(&self.kind.as_str());
        let replay = has_replay.then(|| self.step("Fix that, then:", "replay"));
        let which = if replay.is_some() {
            "failed records that were not replayed"
        } else {
            "left out late or unreadable records"
        };
        let accept = (self.kind == Delivery::KIND).then(|| {
            Step::run("Or go on without them:", format!("braid delivery resolve {} --accept-loss", self.name))
        });
        // Late records are a part of a query's normal work.
        let urgency = if replay.is_some() { Urgency::Soon } else { Urgency::Note };
        let failed = self.has_failures.then(|| {
            Finding::new(
                urgency,
                format!("{} has {which}.", self.title()),
                "Its error stream keeps them until retention removes them.".into(),
                [self.step("See why they failed:", "errors")].into_iter().chain(replay).chain(accept).collect(),
            )
        });
        let expired = (self.expired > 0).then(|| {
            Finding::new(
                Urgency::Note,
                format!("{} has lost {} to retention.", self.title(), counted(self.expired, "record")),
                "They expired, or were lost, before a worker could deliver them.".into(),
                self.reload()
                    .into_iter()
                    .chain([Step::manual(format!("Give stream {} a retention that outlasts an outage.", self.stream))])
                    .collect(),
            )
        });
        failed.into_iter().chain(expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a retention of one day.
    fn case(state: State, hours_behind: f64) -> Case {
        let [behind, left] = [hours_behind, 24.0 - hours_behind].map(|hours| Duration::from_secs_f64(hours * 3_600.0));
        let backlog = Some(Backlog { records: 7, behind, lost_in: Some(left), lost: 0 });
        let [kind, name, stream] = ["delivery", "lake", "clicks"].map(String::from);
        Case {
            kind,
            name,
            stream,
            state,
            backlog,
            expired: 0,
            has_failures: false,
            copied_source: None,
            own_findings: Vec::new(),
        }
    }

    #[test]
    fn urgency_grows_as_retention_runs_out() {
        use Urgency::{Note, Now, Soon};
        for (state, early) in [
            (State::Running, None),
            (State::Paused, Some(Note)),
            (State::NoWorker, Some(Soon)),
            (State::Denied("no".into()), Some(Soon)),
            (State::Waiting { reason: "down".into(), since: None }, Some(Soon)),
        ] {
            let urgencies = [1.0, 13.0, 23.5].map(|hours| Some(case(state.clone(), hours).stall()?.urgency));
            assert_eq!(urgencies, [early, Some(Soon), Some(Now)], "{state}");
        }
    }

    #[test]
    fn a_missing_worker_is_one_finding_with_the_nearest_deadline() {
        let [finding] = diagnose(&[1.0, 4.0, 2.0].map(|hours| case(State::NoWorker, hours))).try_into().unwrap();
        assert_eq!(finding.summary, "Delivery lake has no worker. The same goes for 2 others.");
        assert!(finding.impact.ends_with("the first in 20h."), "{}", finding.impact);
    }

    #[test]
    fn lost_rows_are_urgent_and_come_with_their_command() {
        let reason = format!("{}: offsets 10 to 19", Blocker::LostRows);
        let finding = case(State::Waiting { reason, since: None }, 0.0).stall().unwrap();
        assert_eq!(finding.urgency, Urgency::Now);
        assert!(finding.summary.ends_with("offsets 10 to 19."), "{}", finding.summary);
        assert_eq!(finding.steps[0].command.as_deref(), Some("braid delivery resolve lake --accept-loss"));
    }

    #[test]
    fn failed_records_need_an_operator_but_late_ones_do_not() {
        for (kind, urgency) in [("delivery", Urgency::Soon), ("trigger", Urgency::Soon), ("query", Urgency::Note)] {
            let failed = Case { kind: kind.into(), has_failures: true, ..case(State::Running, 0.0) };
            assert_eq!(diagnose(&[failed])[0].urgency, urgency, "{kind}");
        }
    }

    #[test]
    fn expired_records_are_reported_after_it_has_caught_up() {
        let findings = diagnose(&[Case { expired: 3, ..case(State::Running, 0.0) }]);
        assert_eq!(findings[0].summary, "Delivery lake has lost 3 records to retention.");
    }
}
