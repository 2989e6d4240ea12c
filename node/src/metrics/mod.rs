//! A node's metrics: counters, gauges and histograms, and the page that Prometheus scrapes.
//!
//! Invariant: every series has the node's id as a label, so that several nodes in one process (as with `braid dev`)
//! stay separate. Each node has its own recorder; there is no global one. Code that counts something gets a
//! [`NodeMetrics`] or one of its parts as an argument.
//!
//! There are two implementations, because of their cost. Series of the node, its groups and its methods use the
//! `metrics` facade and its Prometheus recorder: about 500 bytes each, a few hundred in all, and never freed. The
//! series of shards ([`shards::ShardSeries`]) would be 70,000 for 10,000 shards, and the recorder can't remove any. So
//! they are in a table of our own: about 190 bytes per shard for all seven series, and 50 for each reader, removed with their
//! stream.
//!
//! Deliberately absent: decisions. Nothing in the node reads a metric.

pub mod groups;
pub mod links;
pub mod memory;
mod names;
pub mod requests;
pub mod resources;
pub mod shards;
mod tables;
pub mod tier;

use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use braid_env::disk;
use braid_env::time::unix_ms;
use braid_stream::ids::NodeId;
use braid_transport::MetricsPage;
use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

use groups::GroupTable;
use names::{DISK_BYTES_WRITTEN, DISK_FSYNCS, DISK_WRITES, FACADE, REQUEST_SECONDS};
use requests::RequestTable;
use resources::ResourceTable;
use shards::ShardTable;
use tables::BudgetTable;

/// From fractions of an fsync to the longest deadline, in seconds.
const LATENCY_BUCKETS: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// Metadata that the facade requires for each registration; the recorder ignores it.
const METADATA: Metadata<'static> = Metadata::new("braid", Level::INFO, None);

/// One node's metrics. Shared; all methods may be called from any task.
pub struct NodeMetrics {
    node: NodeId,
    registry: Registry,
    /// Per shard, for the shards that this node leads.
    pub shards: ShardTable,
    /// Per resource, on their coordinator.
    pub resources: ResourceTable,
    /// Per budget of lease tables, on the replicas of their group.
    budgets: BudgetTable,
    /// Per group, for the groups with a replica on this node.
    pub groups: GroupTable,
    /// Per method of the API.
    pub requests: RequestTable,
    /// Free space of the data directory's file system.
    pub disk_free: Gauge,
    /// Size of that file system.
    pub disk_size: Gauge,
    /// Replicas that should run on this node and do not.
    pub replicas_down: Gauge,
    collectors: Mutex<Vec<Box<dyn Fn() + Send + Sync>>>,
}

impl NodeMetrics {
    /// Creates metrics that are recorded. A [server](braid_transport::MetricsServer) must run for them, or the histograms grow
    /// without limit.
    pub fn new(node: NodeId) -> Arc<NodeMetrics> {
        let recorder = PrometheusBuilder::new()
            .add_global_label("node", node.to_string())
            .set_buckets_for_metric(Matcher::Full(REQUEST_SECONDS.into()), LATENCY_BUCKETS)
            .expect("there are buckets")
            .build_recorder();
        for (name, kind, unit, text) in FACADE {
            let (name, text) = ((*name).into(), (*text).into());
            match kind {
                names::Kind::Counter => recorder.describe_counter(name, Some(*unit), text),
                names::Kind::Gauge => recorder.describe_gauge(name, Some(*unit), text),
                names::Kind::Histogram => recorder.describe_histogram(name, Some(*unit), text),
            }
        }
        NodeMetrics::with(node, Registry(Some(Arc::new(recorder))))
    }

    /// Creates metrics that nobody reads: all operations do nothing, except that shards still count.
    pub fn disabled(node: NodeId) -> Arc<NodeMetrics> {
        NodeMetrics::with(node, Registry(None))
    }

    fn with(node: NodeId, registry: Registry) -> Arc<NodeMetrics> {
        registry.gauge(names::BUILD_INFO, &[("version", env!("CARGO_PKG_VERSION"))]).set(1.0);
        let requests = RequestTable::new(&registry);
        Arc::new(NodeMetrics {
            node,
            shards: ShardTable::default(),
            resources: ResourceTable::default(),
            budgets: BudgetTable::default(),
            groups: GroupTable::default(),
            requests,
            disk_free: registry.gauge(names::DISK_FREE, &[]),
            disk_size: registry.gauge(names::DISK_SIZE, &[]),
            replicas_down: registry.gauge(names::REPLICAS_DOWN, &[]),
            collectors: Mutex::default(),
            registry,
        })
    }

    /// Calls `collect` before every scrape. For values that are cheaper to look up than to update all the time.
    pub fn before_reading(&self, collect: impl Fn() + Send + Sync + 'static) {
        self.collectors.lock().expect("no panic while locked").push(Box::new(collect));
    }

    /// Shows when the node's certificate expires; it may be renewed at any time.
    pub fn follow_certificate(&self, expires: impl Fn() -> Option<SystemTime> + Send + Sync + 'static) {
        let series = self.registry.gauge(names::CERTIFICATE_EXPIRES, &[]);
        self.before_reading(move || series.set(expires().map_or(0, unix_ms) as f64 / 1_000.0));
    }

    /// Shows how the node's clocks compare. `status`: how far the wall clock is ahead, and how late records are deleted, both in
    /// milliseconds.
    pub fn follow_clock(&self, status: impl Fn() -> (i64, u64) + Send + Sync + 'static) {
        let offset = self.registry.gauge(names::CLOCK_OFFSET, &[]);
        let delay = self.registry.gauge(names::DELETION_DELAY, &[]);
        self.before_reading(move || {
            let (ahead_ms, late_ms) = status();
            offset.set(ahead_ms as f64 / 1_000.0);
            delay.set(late_ms as f64 / 1_000.0);
        });
    }

    /// Shows the age of the last backup, and its limit. Both are given in milliseconds.
    pub fn follow_backup(&self, max_age_ms: u64, age_ms: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.registry.gauge(names::BACKUP_MAX_AGE, &[]).set(max_age_ms as f64 / 1_000.0);
        let series = self.registry.gauge(names::BACKUP_AGE, &[]);
        self.before_reading(move || series.set(age_ms().unwrap_or(0) as f64 / 1_000.0));
    }

    /// Shows for each health check whether it fails. `results` returns that with the checks' labels.
    pub fn follow_checks(&self, results: impl Fn() -> Vec<(&'static str, bool)> + Send + Sync + 'static) {
        let registry = self.registry.clone();
        self.before_reading(move || {
            for (check, is_failing) in results() {
                registry.gauge(names::CHECK_FAILING, &[("check", check)]).set(u8::from(is_failing));
            }
        });
    }

    /// Shows which part of a shared limit is used, from 0 to 1.
    pub fn show_limit(&self, limit: &'static str, used: f64) {
        self.registry.gauge(names::LIMIT_USED, &[("limit", limit)]).set(used);
    }

    /// Shows whether the cluster has several nodes, but one copy of each record.
    pub fn show_single_copy(&self, is_single: bool) {
        self.registry.gauge(names::SINGLE_COPY, &[]).set(u8::from(is_single));
    }

    /// Shows whether the node lacks a cluster key that something needs.
    pub fn show_missing_cluster_key(&self, is_missing: bool) {
        self.registry.gauge(names::CLUSTER_KEY_MISSING, &[]).set(u8::from(is_missing));
    }

    /// Shows how many ports other machines can use without proving who they are.
    pub fn show_open_ports(&self, count: usize) {
        self.registry.gauge(names::OPEN_PORTS, &[]).set(count as f64);
    }

    /// The page in Prometheus's text format.
    pub fn render(&self) -> String {
        for collect in self.collectors.lock().expect("no panic while locked").iter() {
            collect();
        }
        let disk = disk::counters();
        self.registry.counter(DISK_WRITES, &[]).absolute(disk.writes);
        self.registry.counter(DISK_BYTES_WRITTEN, &[]).absolute(disk.bytes_written);
        self.registry.counter(DISK_FSYNCS, &[]).absolute(disk.fsyncs);
        let mut page = self.registry.0.as_ref().map(|it| it.handle().render()).unwrap_or_default();
        self.shards.render(self.node, &mut page);
        self.resources.render(self.node, &mut page);
        self.budgets.render(self.node, &mut page);
        page
    }
}

impl MetricsPage for NodeMetrics {
    fn render(&self) -> String {
        NodeMetrics::render(self)
    }

    fn upkeep(&self) {
        if let Some(recorder) = &self.registry.0 {
            recorder.handle().run_upkeep();
        }
    }
}

/// Registers series. If metrics are disabled, returns series that do nothing.
#[derive(Clone)]
struct Registry(Option<Arc<PrometheusRecorder>>);

impl Registry {
    pub fn counter(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Counter {
        match &self.0 {
            Some(recorder) => recorder.register_counter(&key(name, labels), &METADATA),
            None => Counter::noop(),
        }
    }

    pub fn gauge(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        match &self.0 {
            Some(recorder) => recorder.register_gauge(&key(name, labels), &METADATA),
            None => Gauge::noop(),
        }
    }

    pub fn histogram(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Histogram {
        match &self.0 {
            Some(recorder) => recorder.register_histogram(&key(name, labels), &METADATA),
            None => Histogram::noop(),
        }
    }
}

fn key(name: &'static str, labels: &[(&'static str, &str)]) -> Key {
    let labels: Vec<Label> = labels.iter().map(|(k, v)| Label::new(*k, v.to_string())).collect();
    Key::from_parts(name, labels)
}

/// Writes the two lines that introduce a series.
fn heading(page: &mut String, name: &str, kind: &str, text: &str) {
    let _ = writeln!(page, "# HELP {name} {text}\n# TYPE {name} {kind}");
}

/// For series whose unit the facade does not have.
const NO_UNIT: Unit = Unit::Count;

#[cfg(test)]
mod tests {
    use super::*;
    use braid_stream::ids::{GroupId, ShardId, StreamId};

    #[test]
    fn every_series_carries_the_node_and_is_described() {
        let metrics = NodeMetrics::new(NodeId(7));
        metrics.groups.get(&metrics, GroupId(2)).term.set(5.0);
        metrics.requests.done("PutRecord", "OK", std::time::Duration::from_millis(3));
        let shard = ShardId { stream: StreamId(1), index: 0 };
        metrics.shards.get(shard, "orders").incoming(3, 99);
        let page = metrics.render();
        for line in page.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
            assert!(line.contains("node=\"7\""), "{line}");
            let name = line.split('{').next().unwrap();
            let base = ["_bucket", "_sum", "_count"].iter().find_map(|s| name.strip_suffix(s)).unwrap_or(name);
            assert!(page.contains(&format!("# HELP {base} ")), "{base} is not described");
        }
        assert!(page.contains("braid_group_term{node=\"7\",group=\"2\"} 5"), "{page}");
        assert!(
            page.contains("braid_request_duration_seconds_bucket{node=\"7\",method=\"PutRecord\",le=\"0.005\"} 1"),
            "{page}"
        );
    }

    /// The table in docs/reference/metrics.md.
    fn rows() -> String {
        const ALERTS: &str = include_str!("../../../packaging/watch/alerts.yml");
        let kind = |it: &names::Kind| match it {
            names::Kind::Counter => "counter",
            names::Kind::Gauge => "gauge",
            names::Kind::Histogram => "histogram",
        };
        let facade = names::FACADE.iter().map(|(name, of, _, text)| (*name, kind(of), *text));
        let mut rows = String::from("| series | kind | meaning | alerts |\n|---|---|---|---|\n");
        for (name, kind, text) in facade.chain(shards::described()) {
            let asks = |rule: &&str| rule.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|it| it == name);
            let alerts = ALERTS.split("- alert: ").skip(1).filter(asks);
            let alerts: Vec<String> = alerts.filter_map(|rule| Some(format!("`{}`", rule.lines().next()?))).collect();
            rows += &format!("| `{name}` | {kind} | {text} | {} |\n", alerts.join(", "));
        }
        rows
    }

    /// If `REFRESH_DOCS` is set in the environment, this writes the page instead.
    #[test]
    #[allow(clippy::disallowed_methods)] // the page belongs to the documentation, not to a node
    fn metrics_page_is_up_to_date() {
        const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
        const BEGIN: &str = "<!-- Generated from node/src/metrics -->\n";
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, _) = page.split_once(BEGIN).expect("the page has a place for the table");
        let fresh = [before, BEGIN, &rows()].concat();
        if std::env::var_os("REFRESH_DOCS").is_some() {
            return std::fs::write(PAGE, fresh).unwrap();
        }
        let refresh = "REFRESH_DOCS=1 cargo test -p braid-node --lib metrics_page";
        assert!(page == fresh, "docs/reference/metrics.md is not what nodes show; to refresh it: {refresh}");
    }

    #[test]
    fn two_nodes_in_a_process_stay_apart() {
        let (a, b) = (NodeMetrics::new(NodeId(1)), NodeMetrics::new(NodeId(2)));
        a.groups.get(&a, GroupId(1)).term.set(1.0);
        b.groups.get(&b, GroupId(1)).term.set(2.0);
        assert!(!a.render().contains("node=\"2\""));
        assert!(!b.render().contains("node=\"1\""));
    }

    #[test]
    fn what_is_collected_is_as_of_the_reading() {
        let metrics = NodeMetrics::new(NodeId(1));
        let applied = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let gauge = metrics.groups.get(&metrics, GroupId(1)).applied_index.clone();
        let seen = applied.clone();
        metrics.before_reading(move || gauge.set(seen.load(std::sync::atomic::Ordering::Relaxed) as f64));
        applied.store(42, std::sync::atomic::Ordering::Relaxed);
        assert!(metrics.render().contains("braid_group_applied_index{node=\"1\",group=\"1\"} 42"));
    }

    #[test]
    fn nobody_has_to_look() {
        let metrics = NodeMetrics::disabled(NodeId(1));
        metrics.groups.get(&metrics, GroupId(1)).term.set(1.0);
        metrics.requests.done("PutRecord", "OK", std::time::Duration::ZERO);
        metrics.upkeep();
        assert_eq!(metrics.render(), "");
    }
}
