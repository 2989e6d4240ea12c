//! Checks that the SQL of a query reaches no further in time than its lookback.
//!
//! Invariant: a frame, a comparison of two records' times, or an `_emit_at` that goes beyond the lookback is refused.
//! So is a frame or such a comparison that DuckDB can't measure. Where the records decide the reach, it warns:
//! they also decide the unit of a time field that is a number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_duckdb::{Error, Session};
use braid_pipeline::Query;
use humantime::format_duration;
use serde_json::Value;

use super::formula::{Formula, Formulas};
use super::lookback::EMIT_COLUMN;
use super::measure::{Probe, Threshold};
use super::statement::{Functions, Refused, descendants, texts};
use super::time_fields::TimeFields;
use super::tree::{Sources, definitions, filters, is_among, items, joined, own_nodes, qualifier, selects};

/// In one `SELECT`. DuckDB runs a dozen statements for each.
const COMPARISONS_MAX: usize = 32;

const AT_MOST: &str = "COMPARE_LESSTHANOREQUALTO";
const AT_LEAST: &str = "COMPARE_GREATERTHANOREQUALTO";

/// By how much the second record may at most follow the first.
type Bounds = BTreeMap<(String, String), u64>;

/// A comparison of two records' times by `<`, `<=`, `>` or `>=`.
struct Comparison<'a> {
    node: &'a Value,
    formula: Formula,
    /// Every row must meet it.
    is_filter: bool,
}

struct Check<'a> {
    session: &'a mut Session,
    formulas: Formulas<'a>,
    time_fields: TimeFields<'a>,
    sources: Sources,
    lookback_ms: u64,
    warnings: BTreeSet<String>,
}

/// Returns the warnings. `streams` are the streams' names in the SQL.
pub async fn check(
    session: &mut Session,
    tree: &Value,
    streams: &[String],
    spec: &Query,
    functions: &Functions,
) -> Result<BTreeSet<String>, Refused> {
    let lookback_ms = spec.window.as_ref().map_or(0, |window| window.size_ms);
    let fields = Vec::from_iter(spec.inputs().into_iter().map(|input| input.time_field));
    let time_fields = TimeFields::new(tree, streams, &fields);
    let sources = Sources::new(&descendants(tree), streams);
    let formulas = Formulas::new(tree, &sources, &time_fields, functions);
    let mut check = Check { session, formulas, time_fields, sources, lookback_ms, warnings: BTreeSet::new() };
    let mut reaches = Vec::new();
    for select in selects(tree) {
        let framed_ms = check.frames_ms(select).await? + check.delay_ms(select).await?;
        reaches.push((select, framed_ms.max(check.distance_ms(select).await?)));
    }
    let total_ms = total_ms(tree, &reaches, &mut BTreeMap::new());
    if total_ms > lookback_ms {
        check.warnings.insert(format!(
            "the SQL's frames, joins and delays add up to {}, but --lookback is {}: if one builds on the results of \
             another, create a new query with a longer --lookback",
            duration_text(total_ms),
            duration_text(lookback_ms),
        ));
    }
    Ok(check.warnings)
}

/// As a flag takes it, in whole seconds.
pub fn duration_text(ms: u64) -> String {
    format_duration(Duration::from_secs(ms.div_ceil(1_000))).to_string().replace(' ', "")
}

impl<'a> Check<'a> {
    /// How far the longest `RANGE` frame goes back.
    async fn frames_ms(&mut self, select: &'a Value) -> Result<u64, Refused> {
        let mut longest_ms = 0;
        for window in own_nodes(select) {
            for (side, bound) in [("start", &window["start_expr"]), ("end", &window["end_expr"])] {
                if window[side] != "EXPR_PRECEDING_RANGE" && window[side] != "EXPR_FOLLOWING_RANGE" {
                    continue;
                }
                let order = self.formulas.formula(&window["orders"][0]["expression"]);
                if order.records.is_empty() && bound["class"] == "CONSTANT" {
                    continue;
                }
                let Some(length_ms) = self.frame_ms(bound).await? else {
                    self.unmeasured(bound, &order, "frame", "order it by _time, and give it a constant INTERVAL")?;
                    continue;
                };
                if window[side] == "EXPR_PRECEDING_RANGE" {
                    longest_ms = longest_ms.max(length_ms);
                }
            }
        }
        Ok(longest_ms)
    }

    /// `None` if DuckDB can't measure it.
    async fn frame_ms(&mut self, bound: &'a Value) -> Result<Option<u64>, Refused> {
        let formula = self.formulas.formula(bound);
        if formula.reads_fields || !formula.records.is_empty() {
            return Ok(None);
        }
        let measured = async { Probe::new(self.session, &formula).await?.length_ms().await }.await;
        let length_ms = self.outcome(measured).await?.flatten();
        length_ms.map(|length_ms| self.fit(bound, "a frame spans", length_ms)).transpose()
    }

    fn unmeasured(&mut self, node: &Value, formula: &Formula, what: &str, advice: &str) -> Result<(), Refused> {
        if !formula.names_time_field {
            return Err(Refused::at(node, format!("can't tell whether this {what} fits into --lookback: {advice}")));
        }
        let lookback = duration_text(self.lookback_ms);
        self.warnings.insert(format!(
            "the SQL computes with its time field in a {what}, which is wrong if it spans more than {lookback}: to have \
             that checked, {advice}"
        ));
        Ok(())
    }

    /// How long after its records a row is due.
    async fn delay_ms(&mut self, select: &'a Value) -> Result<u64, Refused> {
        let emit_item = items(&select["select_list"]).iter().find(|item| texts(&item["alias"]) == [EMIT_COLUMN]);
        let mut longest_ms = 0;
        for time in emit_item.map(branches).unwrap_or_default() {
            let formula = self.formulas.formula(time);
            let mut delays_ms = None;
            if !formula.reads_fields && !formula.records.is_empty() {
                let measured = async { Probe::new(self.session, &formula).await?.delays_ms().await }.await;
                delays_ms = self.outcome(measured).await?.flatten();
            }
            match delays_ms {
                Some((least_ms, _)) if least_ms < 0 => {
                    let advice = "create a new query in which it is _time or later";
                    return Err(Refused::at(time, format!("{EMIT_COLUMN} may be before its row's records: {advice}")));
                }
                Some((_, most_ms)) => {
                    longest_ms = longest_ms.max(self.fit(time, "_emit_at delays a row by", most_ms.unsigned_abs())?);
                }
                None => {
                    self.warnings.insert(format!(
                        "the SQL's {EMIT_COLUMN} is not _time plus a constant: a row is lost if it is null, before the \
                         row's records, or more than {} after them",
                        duration_text(self.lookback_ms)
                    ));
                }
            }
        }
        Ok(longest_ms)
    }

    /// The longest distance between two records that the `SELECT` joins, or can tell from a longer one.
    async fn distance_ms(&mut self, select: &'a Value) -> Result<u64, Refused> {
        // A bound on a foreign time field closes no join. It still spares the SQL a refusal, which would stop a stored query.
        let mut bounds = self.equal_times(select, |_, _| true);
        let mut proven = self.equal_times(select, |side, path| !self.time_fields.is_foreign(side, path));
        let mut distances = Vec::new();
        for Comparison { node, formula, is_filter } in self.comparisons(select)? {
            for later in 0..2 {
                let Some(Threshold { distance_ms, holds_beyond }) = self.threshold(&formula, later).await? else {
                    let advice = "compare _time, as in b._time <= a._time + INTERVAL 5 MINUTES";
                    self.unmeasured(node, &formula, "comparison", advice)?;
                    break;
                };
                if formula.has_bare_lag && formula.is_lagged(1 - later) && holds_beyond {
                    self.warn_of_null_lag();
                }
                // Whether a record is of another day than the one before it shows at any distance.
                if is_equality(node) && (formula.is_lagged(0) || formula.is_lagged(1)) {
                    continue;
                }
                let pair = (formula.records[1 - later].clone(), formula.records[later].clone());
                if is_filter && !holds_beyond {
                    tighten(&mut bounds, pair.clone(), distance_ms);
                    if !formula.names_foreign_field {
                        tighten(&mut proven, pair.clone(), distance_ms);
                    }
                }
                distances.push((node, pair, distance_ms));
            }
        }
        close_transitively(&mut bounds);
        close_transitively(&mut proven);
        let mut longest_ms = 0;
        for (node, pair, distance_ms) in distances {
            let distance_ms = bounds.get(&pair).map_or(distance_ms, |bound_ms| distance_ms.min(*bound_ms));
            longest_ms = longest_ms.max(self.fit(node, "a comparison of times spans", distance_ms)?);
        }
        for pair in self.pairs(&select["from_table"]) {
            match proven.get(&pair) {
                Some(bound_ms) => longest_ms = longest_ms.max(*bound_ms),
                None => self.warn_of_open_join(),
            }
        }
        Ok(longest_ms)
    }

    fn warn_of_null_lag(&mut self) {
        let lookback = duration_text(self.lookback_ms);
        self.warnings.insert(format!(
            "the SQL compares a time with its lag, which may be null after a gap of more than {lookback}: give it a \
             default, as in lag(_time, 1, '-infinity')"
        ));
    }

    fn warn_of_open_join(&mut self) {
        let lookback = duration_text(self.lookback_ms);
        self.warnings.insert(format!(
            "the SQL joins records at any distance in time, but sees only some of those more than {lookback} apart: \
             bound it, as in WHERE b._time BETWEEN a._time - INTERVAL '{} seconds' AND a._time",
            self.lookback_ms / 1_000
        ));
    }

    /// Each two of the joined tables that have records, in both orders.
    fn pairs(&self, from: &Value) -> Vec<(String, String)> {
        let names = Vec::from_iter(self.sources.tables(from).into_iter().map(qualifier).map(Option::unwrap_or_default));
        let mut pairs = Vec::new();
        for (index, first) in names.iter().enumerate() {
            for second in &names[..index] {
                pairs.extend([(first.clone(), second.clone()), (second.clone(), first.clone())]);
            }
        }
        pairs
    }

    /// The bounds of joins with `USING (_time)`. A column must pass `counts` on both sides of its join.
    fn equal_times(&self, select: &Value, counts: impl Fn(&Value, &[String]) -> bool) -> Bounds {
        let mut bounds = Bounds::new();
        for join in joined(&select["from_table"]) {
            let columns = texts(&join["using_columns"]);
            let mut times = columns.chunks(1).filter(|path| self.formulas.time_table(path).is_some());
            let is_by_time = times.any(|path| counts(&join["left"], path) && counts(&join["right"], path));
            if is_by_time && join["ref_type"] != "ASOF" {
                bounds.extend(self.pairs(join).into_iter().map(|pair| (pair, 0)));
            }
        }
        bounds
    }

    fn comparisons(&self, select: &'a Value) -> Result<Vec<Comparison<'a>>, Refused> {
        let filters = filters(select);
        let mut comparisons = Vec::new();
        for node in own_nodes(select) {
            let is_filter = is_among(node, &filters) && implies_inequalities(node);
            for (left, kind, right) in inequalities(node) {
                let formula = self.formulas.comparison(left, kind, right);
                if formula.records.len() == 2 && !formula.reads_fields {
                    comparisons.push(Comparison { node, formula, is_filter });
                }
            }
            if comparisons.len() > COMPARISONS_MAX {
                let message = format!("with --lookback, a SELECT may compare times at most {COMPARISONS_MAX} times");
                return Err(Refused::at(node, message));
            }
        }
        Ok(comparisons)
    }

    async fn threshold(&mut self, formula: &Formula, later: usize) -> Result<Option<Threshold>, Refused> {
        let measured = async { Probe::new(self.session, formula).await?.threshold(later).await }.await;
        self.outcome(measured).await
    }

    /// `None` if DuckDB has refused the formula.
    async fn outcome<T>(&mut self, measured: Result<T, Error>) -> Result<Option<T>, Refused> {
        let outcome = match measured {
            Err(Error::Sql(_)) => self.session.restart().await.map(|()| None),
            measured => measured.map(Some),
        };
        outcome.map_err(|error| Refused { message: error.to_string(), offset: None })
    }

    /// Returns `span_ms` if the lookback covers it. `update` can't change a lookback, so the advice is a new query.
    fn fit(&self, node: &Value, what: &str, span_ms: u64) -> Result<u64, Refused> {
        if span_ms <= self.lookback_ms {
            return Ok(span_ms);
        }
        let lengths = format!("{}, but --lookback is {}", duration_text(span_ms), duration_text(self.lookback_ms));
        Err(Refused::at(node, format!("{what} {lengths}: shorten it, or create a new query with a longer --lookback")))
    }
}

/// The results of a `CASE`, or else the expression itself.
fn branches(expression: &Value) -> Vec<&Value> {
    if expression["class"] != "CASE" {
        return vec![expression];
    }
    let results = items(&expression["case_checks"]).iter().map(|check| &check["then_expr"]);
    results.chain([&expression["else_expr"]]).flat_map(branches).collect()
}

/// Splits a comparison into those whose result changes only once as the distance grows, which a search can find.
fn inequalities(node: &Value) -> Vec<(&Value, &str, &Value)> {
    let kind = node["type"].as_str().unwrap_or_default();
    let equality = |left, right| [(left, AT_MOST, right), (left, AT_LEAST, right)];
    match (node["class"].as_str(), items(&node["children"])) {
        (Some("COMPARISON"), _) if kind.contains("THAN") => vec![(&node["left"], kind, &node["right"])],
        (Some("COMPARISON"), _) => equality(&node["left"], &node["right"]).into(),
        (Some("BETWEEN"), _) => {
            vec![(&node["input"], AT_LEAST, &node["lower"]), (&node["input"], AT_MOST, &node["upper"])]
        }
        (_, [value, list @ ..]) if kind.ends_with("_IN") => {
            list.iter().flat_map(|item| equality(value, item)).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether it is `=`, `<>` or one of their kind.
fn is_equality(node: &Value) -> bool {
    node["class"] == "COMPARISON" && !node["type"].as_str().unwrap_or_default().contains("THAN")
}

/// Whether all its [`inequalities`] hold if it does.
fn implies_inequalities(node: &Value) -> bool {
    let kind = node["type"].as_str().unwrap_or_default();
    kind.contains("THAN") || ["COMPARE_EQUAL", "COMPARE_NOT_DISTINCT_FROM", "COMPARE_BETWEEN"].contains(&kind)
}

fn tighten(bounds: &mut Bounds, pair: (String, String), distance_ms: u64) {
    let bound_ms = bounds.entry(pair).or_insert(distance_ms);
    *bound_ms = distance_ms.min(*bound_ms);
}

/// If b follows a by at most 5 s, and c follows b by at most 3 s, then c follows a by at most 8 s (Floyd and Warshall).
fn close_transitively(bounds: &mut Bounds) {
    let records = BTreeSet::from_iter(bounds.keys().map(|(_, later)| later.clone()));
    for middle in records {
        let known = bounds.clone();
        for ((first, _), before_ms) in known.iter().filter(|((_, later), _)| *later == middle) {
            for ((_, last), after_ms) in known.iter().filter(|((earlier, _), _)| *earlier == middle) {
                tighten(bounds, (first.clone(), last.clone()), before_ms + after_ms);
            }
        }
    }
}

/// A `SELECT` reaches as far as it does itself, plus its farthest input. `defined` has the common table expressions.
fn total_ms(node: &Value, reaches: &[(&Value, u64)], defined: &mut BTreeMap<Vec<String>, u64>) -> u64 {
    for definition in definitions(node) {
        let reach_ms = total_ms(&definition["value"], reaches, defined);
        defined.insert(texts(&definition["key"]), reach_ms);
    }
    let children = match node {
        Value::Object(_) if node["type"] == "BASE_TABLE" => {
            return defined.get(&texts(&node["table_name"])).copied().unwrap_or(0);
        }
        Value::Object(fields) => fields.iter().filter(|(key, _)| *key != "cte_map").map(|(_, child)| child).collect(),
        _ => Vec::from_iter(items(node)),
    };
    let own_ms = reaches.iter().find(|(select, _)| std::ptr::eq(*select, node)).map_or(0, |(_, ms)| *ms);
    own_ms + children.into_iter().map(|child| total_ms(child, reaches, defined)).max().unwrap_or(0)
}
