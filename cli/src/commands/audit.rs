//! `braid audit`: who changed something in the cluster, and who was refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use braid_client::{Client, ConsumerOptions, Record};
use braid_node::{ClusterKeys, hash_of};
use braid_stream::name::AUDIT_STREAM;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::record::escaped;
use crate::output::{Format, note, print_json, print_line};
use crate::units::time::Moment;

/// See who changed something in the cluster, and who was refused
///
/// The nodes write an audit log if clients need access keys: docs/operate/security.md.
#[derive(clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Print the audit log as it grows
    ///
    /// Example:
    ///   braid audit tail --since 1h
    #[command(verbatim_doc_comment)]
    Tail {
        /// Start with events from this time or this long ago [default: from now on]
        #[arg(long, value_name = "TIME", value_parser = Moment::parse_start)]
        since: Option<Moment>,
    },
    /// Print the whole audit log as JSON lines, exactly as it is stored
    Export,
    /// Check that nothing in the audit log was changed, added or left out
    ///
    /// Example:
    ///   braid audit verify --cluster-key cluster.key* --seen last-check.json
    #[command(verbatim_doc_comment)]
    Verify {
        /// The cluster's key, to check the nodes' signatures, too. Add the files that its rotations have saved
        #[arg(long, value_name = "FILE", num_args = 1..)]
        cluster_key: Vec<PathBuf>,
        /// Check that the newest events of the last check are still there; then write those of this check to the file
        ///
        /// Without it, nobody notices if the end of the log is cut off. Keep the file where the log's enemies can't change it.
        #[arg(long, value_name = "FILE")]
        seen: Option<PathBuf>,
    },
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Tail { since } => {
            let mut options = ConsumerOptions::default().retry_forever();
            options.name = String::new();
            if let Some(since) = since {
                options.start = since.position();
            }
            read(&client, options, |record| {
                match (format, serde_json::from_slice::<Value>(&record.data)) {
                    (Format::Table, Ok(event)) => print_line(&sentence(&event))?,
                    _ => print_line(&escaped(&String::from_utf8_lossy(&record.data)))?,
                }
                Ok(())
            })
            .await
        }
        Command::Export => read(&client, whole(), |record| Ok(crate::output::print_data(&record.data)?)).await,
        Command::Verify { cluster_key, seen } => {
            let keys = cluster_key.iter().map(|path| read_keys(path)).collect::<Result<Vec<_>, _>>()?;
            let mut checked = Checked {
                before: seen.as_deref().map(read_seen).transpose()?.unwrap_or_default(),
                ..Checked::default()
            };
            read(&client, whole(), |record| {
                checked.take(&String::from_utf8_lossy(&record.data), &keys);
                Ok(())
            })
            .await?;
            checked.compare();
            if let Some(path) = seen
                && checked.problems.is_empty()
            {
                let text = serde_json::to_string_pretty(&checked.chains).expect("text and numbers");
                std::fs::write(&path, text).map_err(|e| Failure::usage(format!("{}: {e}", path.display())))?;
            }
            checked.print(!keys.is_empty(), format)
        }
    }
}

fn read_keys(path: &Path) -> Result<ClusterKeys, Failure> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let text = braid_env::text::read_blocking(path).map_err(|e| wrong(e.to_string()))?;
    ClusterKeys::parse(&text).map_err(wrong)
}

/// From the beginning to the present end.
fn whole() -> ConsumerOptions {
    let mut options = ConsumerOptions::default();
    (options.name, options.until_tip) = (String::new(), true);
    options
}

async fn read(
    client: &Client,
    options: ConsumerOptions,
    mut take: impl FnMut(&Record) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut consumer = client.consumer(AUDIT_STREAM, options).await?;
    while let Some(batch) = consumer.next().await {
        batch?.records.iter().try_for_each(&mut take)?;
    }
    Ok(())
}

/// `2026-01-31T12:00:00.000Z  ann  kinesis:DeleteStream  refused: …`
fn sentence(event: &Value) -> String {
    let text = |name: &str| escaped(event[name].as_str().unwrap_or_default());
    let who = event["userIdentity"]["arn"].as_str().and_then(|arn| arn.rsplit('/').next()).unwrap_or("-");
    // Older nodes wrote the parameters as a text.
    let fields = ["requestParameters", "responseElements"].into_iter().filter_map(|name| event.get(name));
    let fields = fields.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let refusal = event["errorMessage"].as_str().map(|message| format!("refused: {message}"));
    let outcome = escaped(&refusal.into_iter().chain(fields).collect::<Vec<_>>().join(" "));
    format!("{}  {}  {}  {outcome}", text("eventTime"), escaped(who), text("eventName"))
}

/// The last event of a chain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Last {
    nth: u64,
    hash: String,
    /// Its `eventTime`. The text's order is that of time.
    time: String,
}

/// By chain.
type Ends = BTreeMap<String, Last>;

/// What an earlier check has written. Nothing, if this is the first one.
fn read_seen(path: &Path) -> Result<Ends, Failure> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    match braid_env::text::read_blocking(path) {
        Ok(text) => {
            serde_json::from_str(&text).map_err(|e| wrong(format!("braid audit verify did not write this: {e}")))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Ends::new()),
        Err(e) => Err(wrong(e.to_string())),
    }
}

/// What is known of the nodes' chains of events (`node/src/audit.rs`).
#[derive(Default)]
struct Checked {
    events: u64,
    lost: u64,
    chains: Ends,
    /// The time of the oldest event.
    oldest: Option<String>,
    /// How the chains ended at the last check. Removed when they are found as they were.
    before: Ends,
    /// Whether none of the given keys has signed some event.
    has_unsigned: bool,
    problems: Vec<String>,
}

impl Checked {
    fn take(&mut self, line: &str, key_files: &[ClusterKeys]) {
        let event: Value = serde_json::from_str(line).unwrap_or_default();
        let text = |name: &str| event[name].as_str().unwrap_or_default().to_string();
        let (Some(nth), chain) = (event["nth"].as_u64(), text("chain")) else {
            return self.problems.push(format!("this is no event: {}", escaped(line)));
        };
        let place = format!("event {nth} of node {} ({})", event["node"], text("eventTime"));
        if !key_files.is_empty() && !key_files.iter().any(|keys| keys.has_signed(line)) {
            self.has_unsigned = true;
            self.problems.push(format!("{place} was not signed by a node of this cluster"));
        }
        if let Some(Last { nth: last, hash: previous, .. }) = self.chains.get(&chain) {
            if nth <= *last {
                // The node did not know that the stream had it already.
                return;
            }
            if nth != last + 1 {
                self.problems.push(format!("{} events before {place} are missing", nth - last - 1));
            } else if text("previous") != *previous {
                self.problems.push(format!("the event before {place} was changed"));
            }
        }
        self.events += 1;
        self.lost += event["lostBefore"].as_u64().unwrap_or_default();
        let this = Last { nth, hash: hash_of(line), time: text("eventTime") };
        if self.before.get(&chain) == Some(&this) {
            self.before.remove(&chain);
        }
        self.oldest = self.oldest.take().into_iter().chain([this.time.clone()]).min();
        self.chains.insert(chain, this);
    }

    /// Looks for events of the last check that have disappeared, although older ones are still there.
    fn compare(&mut self) {
        let Some(oldest) = &self.oldest else {
            if !self.before.is_empty() {
                self.problems
                    .push("the log is empty: what the last check saw was removed, or is past its retention".into());
            }
            return;
        };
        let gone = self.before.values().filter(|it| it.time >= *oldest);
        let problem =
            |it: &Last| format!("event {} of {}, which the last check saw, is missing or was changed", it.nth, it.time);
        self.problems.extend(gone.map(problem));
    }

    fn print(self, signed: bool, format: Format) -> Result<(), Failure> {
        let Checked { events, lost, has_unsigned, problems, .. } = self;
        if format == Format::Json {
            print_json(&json!({ "events": events, "lost": lost, "signatures": signed, "problems": problems }))?;
        } else {
            problems.iter().try_for_each(|it| print_line(it))?;
            let signatures = match (signed, problems.is_empty()) {
                (true, true) => ", signed by this cluster's nodes",
                (true, false) if has_unsigned => {
                    "; does --cluster-key name this cluster's key, and the files that its rotations have saved?"
                }
                (true, false) => "",
                (false, _) => "; signatures are checked only with --cluster-key",
            };
            print_line(&format!("{events} events, {} problems{signatures}", problems.len()))?;
            if lost > 0 {
                note(format, &format!("{lost} events were never written: the stream did not take them in time."));
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(Failure::new(Exit::Refused, "")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(nth: u64, previous: &str) -> String {
        json!({ "chain": "a", "nth": nth, "node": 1, "eventName": "x", "previous": previous }).to_string()
    }

    fn problems(lines: &[&str]) -> Vec<String> {
        let mut checked = Checked::default();
        lines.iter().for_each(|line| checked.take(line, &[]));
        checked.problems
    }

    #[test]
    fn an_end_that_was_cut_off_shows_at_the_next_check() {
        let line = |nth: u64, hour: u64, previous: &str| {
            let time = format!("2026-01-31T{hour:02}:00:00.000Z");
            json!({ "chain": "a", "nth": nth, "node": 1, "eventTime": time, "previous": previous }).to_string()
        };
        let first = line(0, 1, "");
        let second = line(1, 2, &hash_of(&first));
        let third = line(2, 3, &hash_of(&second));
        let check = |before: &Ends, lines: &[&String]| {
            let mut checked = Checked { before: before.clone(), ..Checked::default() };
            lines.iter().for_each(|line| checked.take(line, &[]));
            checked.compare();
            (checked.chains, checked.problems)
        };
        let (seen, none) = check(&Ends::new(), &[&first, &second]);
        assert_eq!(none, Vec::<String>::new());
        assert_eq!(check(&seen, &[&first, &second, &third]).1, none);
        assert_eq!(check(&seen, &[&third]).1, none, "the others are past retention");
        assert!(check(&seen, &[&first]).1[0].contains("event 1 of 2026-01-31T02"));
        assert_eq!(check(&seen, &[]).1.len(), 1);
    }

    #[test]
    fn what_was_changed_or_left_out_shows() {
        let first = line(4, "older ones are past retention");
        let second = line(5, &hash_of(&first));
        let third = line(6, &hash_of(&second));
        assert_eq!(problems(&[&first, &second, &second, &third]), Vec::<String>::new(), "one came twice");
        assert!(problems(&[&first, &third])[0].contains("1 events before event 6"));
        let changed = second.replace('x', "y");
        assert!(problems(&[&first, &changed, &third])[0].contains("the event before event 6"));
        assert!(problems(&["nonsense"])[0].contains("no event"));
    }
}
