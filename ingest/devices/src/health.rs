//! Which rules are broken, and why: from the registry, the streams, and what gateways report.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use braid_client::{Reason, StreamStatus};

use crate::registry::{GatewayReport, Registry};
use crate::rule::{Rule, RuleSpec};
use crate::set_aside::Tally;
use crate::table::{Stored, TableError};

pub struct Health {
    /// Sorted by name.
    pub rules: Vec<RuleStatus>,
    pub gateways: Vec<Stored<GatewayReport>>,
    /// By the names of rules, also of deleted ones.
    pub tallies: BTreeMap<String, Tally>,
}

pub struct RuleStatus {
    pub name: String,
    pub sql: String,
    /// `None` if this version can't read it.
    pub spec: Option<RuleSpec>,
    pub problems: Vec<Problem>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Problem {
    /// By a gateway, or else by this program.
    Unparsable {
        gateway: Option<String>,
        why: String,
    },
    MissingStream(String),
    RefusedStream {
        stream: String,
        why: String,
    },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Unparsable { gateway, why } => {
                write!(f, "{} can't parse it: {why}", gateway.as_deref().unwrap_or("this version of Braid"))
            }
            Problem::MissingStream(stream) => write!(f, "the stream {stream} does not exist"),
            Problem::RefusedStream { stream, why } => write!(f, "a gateway may not write the stream {stream}: {why}"),
        }
    }
}

impl Registry {
    pub async fn health(&self) -> Result<Health, TableError> {
        let (specs, gateways, tallies) = tokio::try_join!(
            self.list_each::<RuleSpec>(),
            self.list_each::<GatewayReport>(),
            self.list_each::<Tally>()
        )?;
        let streams = BTreeSet::from_iter(specs.readable.iter().flat_map(|rule| rule.document.streams()));
        let missing = self.missing_streams(streams).await;
        let gateways = gateways.readable;
        let readable = specs.readable.into_iter().map(|rule| RuleStatus {
            problems: problems(&rule, &missing, &gateways),
            name: rule.name,
            sql: rule.document.sql.clone(),
            spec: Some(rule.document),
        });
        let unreadable = specs.unreadable.into_iter().map(|rule| RuleStatus {
            sql: rule.field("sql").unwrap_or_default(),
            name: rule.name,
            spec: None,
            problems: vec![Problem::Unparsable { gateway: None, why: rule.why }],
        });
        let mut rules = Vec::from_iter(readable.chain(unreadable));
        rules.sort_by(|a, b| a.name.cmp(&b.name));
        let tallies = tallies.readable.into_iter().map(|tally| (tally.name, tally.document)).collect();
        Ok(Health { rules, gateways, tallies })
    }

    /// A stream that this user may not see counts as present.
    async fn missing_streams(&self, mut streams: BTreeSet<&str>) -> BTreeSet<String> {
        if streams.len() > 1 {
            let listed = self.client.list_streams().await.unwrap_or_default();
            for stream in listed.iter().filter(|stream| stream.status != StreamStatus::Deleting) {
                streams.remove(stream.name.as_str());
            }
        }
        let mut missing = BTreeSet::new();
        for stream in streams {
            let is_missing = match self.client.describe_stream(stream).await {
                Ok(found) => found.status == StreamStatus::Deleting,
                Err(error) => error.reason() == Some(Reason::StreamNotFound),
            };
            missing.extend(is_missing.then(|| stream.to_owned()));
        }
        missing
    }
}

fn problems(rule: &Stored<RuleSpec>, missing: &BTreeSet<String>, gateways: &[Stored<GatewayReport>]) -> Vec<Problem> {
    let unparsable = |gateway: &Stored<GatewayReport>| {
        let reported = gateway.document.checked.as_ref().and_then(|checked| checked.unparsable_rules.get(&rule.name));
        let why = gateway.document.lack(&rule.document).or_else(|| reported.cloned())?;
        Some(Problem::Unparsable { gateway: Some(gateway.title()), why })
    };
    let mut problems = match Rule::compile(&rule.name, &rule.document) {
        Ok(_) => Vec::from_iter(gateways.iter().filter_map(unparsable)),
        Err(why) => vec![Problem::Unparsable { gateway: None, why }],
    };
    for stream in rule.document.streams() {
        let mut checks = gateways.iter().filter_map(|gateway| gateway.document.checked.as_ref());
        if missing.contains(stream) {
            problems.push(Problem::MissingStream(stream.into()));
        } else if let Some(why) = checks.find_map(|checked| checked.refused_streams.get(stream)) {
            problems.push(Problem::RefusedStream { stream: stream.into(), why: why.clone() });
        }
    }
    problems
}
