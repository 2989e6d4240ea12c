//! The SQL of Kinesis Analytics: which windows it asks for, and how DuckDB says the same. Pure.
//!
//! Invariant: SQL that DuckDB accepts, and that has no `SELECT STREAM`, stays as it is.
//!
//! It reads only that dialect's intervals, to choose a window before DuckDB is at hand. DuckDB measures what the SQL reaches.

use braid_schema::tokens::{Token, enclosing, tokens};

use crate::{Position, Rewrite, SqlError};

/// Replaces `STEP(…)`. The caller defines it as a macro for the window's start: unlike a column, that needs no `GROUP BY`.
pub const STEP_MACRO: &str = "braid_step()";

const UNITS_MS: [(&str, u64); 5] =
    [("millisecond", 1), ("second", 1_000), ("minute", 60_000), ("hour", 3_600_000), ("day", 86_400_000)];

/// Words of the forms that don't run, and what to write instead.
const REPLACED: [(&[&str], &str); 6] = [
    (&["top_k_items_tumbling"], "use --tumble, with GROUP BY, ORDER BY count(*) DESC and LIMIT"),
    (&["count_distinct_items_tumbling"], "use --tumble, with count(DISTINCT …)"),
    (&["random_cut_forest", "random_cut_forest_with_explanation", "hotspots"], "use a z-score over a sliding window"),
    (&["stagger"], "use --tumble with --time-field and --late, or --session"),
    (&["regex_log_parse", "w3c_log_parse", "variable_column_log_parse"], "use regexp_extract or string_split"),
    (&["pump"], "give only its SELECT, and name the output stream with --into"),
];

/// What a query says in the words of Kinesis Analytics.
#[derive(Debug)]
pub struct Analytics {
    /// It has `SELECT STREAM`. Then `ROWTIME` is a record's time, and sliding windows are ordered by it.
    pub is_stream: bool,
    /// The size of the tumbling window in `STEP(ROWTIME BY …)` or `FLOOR(ROWTIME TO …)`.
    pub step_ms: Option<u64>,
    /// The longest `INTERVAL … PRECEDING` of a `SELECT STREAM` that reaches back only by such frames.
    pub lookback_ms: Option<u64>,
    pub rewrite: Rewrite,
}

impl Analytics {
    /// `time_field` may stand for `ROWTIME` in a `STEP`.
    pub fn new(sql: &str, time_field: &str) -> Result<Analytics, SqlError> {
        let tokens = tokens(sql);
        let is_stream = tokens.windows(3).any(|three| {
            three[0].is("select")
                && three[1].text == "STREAM"
                && ![",", "as", "from"].iter().any(|end| three[2].is(end))
        });
        let mut analytics = Analytics { is_stream, step_ms: None, lookback_ms: None, rewrite: Rewrite::new(sql) };
        let mut preceding_ms = None;
        for (index, token) in tokens.iter().enumerate() {
            let (before, rest) = tokens.split_at(index);
            if let Some((ms, [next, ..])) = interval(rest)
                && next.is("preceding")
            {
                preceding_ms = preceding_ms.max(Some(ms));
            }
            if is_stream && is_unordered_frame(before, rest) {
                let tie_breaker = if token.is("rows") { ", _sequence_number" } else { "" };
                analytics.rewrite.replace(token.offset..token.offset, format!(" ORDER BY _time{tie_breaker} "));
            }
            let located = |message| SqlError { position: Position::at(sql, token.offset), ..SqlError::parser(message) };
            analytics
                .replace_step(before, rest, time_field)
                .and_then(|()| analytics.replace_similar(rest))
                .map_err(located)?;
        }
        let count = |words: &[&str]| tokens.iter().filter(|token| words.iter().any(|word| token.is(word))).count();
        if analytics.step_ms.is_some() && count(&["over"]) > 0 {
            return Err(SqlError::parser(
                "STEP and FLOOR make windows, which OVER would not see beyond: round a time with date_trunc, or use --tumble",
            ));
        }
        let is_plain =
            is_stream && count(&["select", "rows", "groups", "lag", "row_number", "last_value", "join"]) == 1;
        if is_plain {
            analytics.lookback_ms = preceding_ms;
        }
        Ok(analytics)
    }

    /// Braid's way for a form that it does not have. For SQL that was refused.
    pub fn advice(sql: &str) -> Option<String> {
        let tokens = tokens(sql);
        if tokens.windows(2).any(|two| two[1].is("over") && two[0].text != ")") {
            return Some("a table has no OVER: use --lookback, and compare the tables' ROWTIME in ON".into());
        }
        let uses = |word: &&&str| {
            tokens
                .windows(3)
                .any(|three| three[1].is(word) && (three[2].is("(") || three[0].is("create") || three[0].is("replace")))
        };
        REPLACED.iter().find_map(|(words, advice)| {
            Some(format!(
                "Braid has no {}: {advice} (docs/use/query-recipes.md)",
                words.iter().find(uses)?.to_uppercase()
            ))
        })
    }

    /// There, `SIMILAR TO` has the wildcards of `LIKE`. DuckDB would take them for plain characters.
    fn replace_similar(&mut self, rest: &[Token<'_>]) -> Result<(), &'static str> {
        if let [similar, to, pattern, ..] = rest
            && self.is_stream
            && similar.is("similar")
            && to.is("to")
        {
            if !pattern.text.starts_with('\'') || pattern.text.contains(['|', '*', '+', '?', '(', '[', '{', '\\']) {
                return Err("SIMILAR TO takes only a text with % and _: for more, use regexp_full_match");
            }
            self.rewrite.replace(similar.offset..pattern.offset, "LIKE ".into());
        }
        Ok(())
    }

    /// Does nothing unless `rest` begins with `STEP(… BY`, `FLOOR(… TO` or `FLOOR((… - TIMESTAMP …) SECOND /`.
    fn replace_step(&mut self, before: &[Token<'_>], rest: &[Token<'_>], time_field: &str) -> Result<(), &'static str> {
        let [function, Token { text: "(", .. }, inside @ ..] = rest else { return Ok(()) };
        let is_difference = inside.first().is_some_and(|open| open.is("("));
        let inside = &inside[usize::from(is_difference)..];
        let qualifier = if inside.get(1).is_some_and(|dot| dot.is(".")) { 2 } else { 0 };
        let [column, word, size @ ..] = &inside[qualifier..] else { return Ok(()) };
        let size = match size {
            [_, origin, Token { text: ")", .. }, unit, Token { text: "/", .. }, divisor @ ..]
                if is_difference && function.is("floor") && word.is("-") && unit_ms(unit.text).is_some() =>
            {
                Some(
                    divided(origin, unit, divisor)
                        .ok_or("write STEP(ROWTIME BY INTERVAL '10' SECOND), with its size")?,
                )
            }
            _ if is_difference => return Ok(()),
            _ if function.is("step") && word.is("by") => interval(size),
            [unit, after @ ..] if function.is("floor") && word.is("to") => unit_ms(unit.text).zip(Some(after)),
            _ => return Ok(()),
        };
        if !["rowtime", time_field].iter().any(|name| column.text.trim_matches('"').eq_ignore_ascii_case(name)) {
            return Err("windows go by ROWTIME; to make a field that time, add --time-field");
        }
        let Some((ms, [close @ Token { text: ")", .. }, after @ ..])) = size else {
            return Err("expected a whole number of seconds, minutes, hours or days, as in INTERVAL '60' SECOND");
        };
        if *self.step_ms.get_or_insert(ms) != ms {
            return Err("a query has windows of one size; for another, create a second query");
        }
        let clause = enclosing(before).find(|token| ["select", "from", "by"].iter().any(|word| token.is(word)));
        let is_item = clause.is_some_and(|clause| clause.is("select"))
            && before.last().is_some_and(|last| [",", "select", "stream", "distinct"].iter().any(|word| last.is(word)))
            && after.first().is_some_and(|next| next.is(",") || next.is("from"));
        let alias = if is_item { " AS window_start " } else { "" };
        self.rewrite.replace(function.offset..close.offset + 1, format!("{STEP_MACRO}{alias}"));
        Ok(())
    }
}

/// Whether `rest` begins with a frame such as `ROWS 2 PRECEDING`, in a window without `ORDER BY`.
fn is_unordered_frame(before: &[Token<'_>], rest: &[Token<'_>]) -> bool {
    let bound = rest.iter().skip(1).take_while(|token| token.is_word() || token.text.starts_with('\''));
    (rest[0].is("range") || rest[0].is("rows"))
        && bound.take(5).take_while(|token| !token.is("range") && !token.is("rows")).any(|token| token.is("preceding"))
        && !enclosing(before).any(|token| token.is("order"))
}

/// Reads `INTERVAL 5 MINUTES`, with the number or both words in quotes or not. Returns its ms, and the tokens after it.
fn interval<'a>(tokens: &'a [Token<'a>]) -> Option<(u64, &'a [Token<'a>])> {
    let [keyword, value, rest @ ..] = tokens else { return None };
    let value = keyword.is("interval").then(|| value.text.trim_matches('\'').trim())?;
    let (count, unit, rest) = match value.split_once(' ') {
        Some((count, unit)) => (count, unit.trim(), rest),
        None => (value, rest.first()?.text, &rest[1..]),
    };
    Some((count.parse::<u64>().ok()?.saturating_mul(unit_ms(unit)?), rest))
}

/// Reads the `10 TO SECOND` of `FLOOR((ROWTIME - TIMESTAMP '1970-01-01 00:00:00') SECOND / 10 TO SECOND)`. Returns the
/// windows' size in ms, and the tokens after it.
fn divided<'a>(origin: &Token<'_>, unit: &Token<'_>, divisor: &'a [Token<'a>]) -> Option<(u64, &'a [Token<'a>])> {
    let [count, to, floor_unit, rest @ ..] = divisor else { return None };
    if origin.text != "'1970-01-01 00:00:00'" || !to.is("to") || !floor_unit.is(unit.text) {
        return None;
    }
    Some((count.text.parse::<u64>().ok()?.saturating_mul(unit_ms(unit.text)?), rest))
}

fn unit_ms(word: &str) -> Option<u64> {
    let singular = word.strip_suffix(['s', 'S']).unwrap_or(word);
    UNITS_MS.into_iter().find_map(|(unit, ms)| unit.eq_ignore_ascii_case(singular).then_some(ms))
}
