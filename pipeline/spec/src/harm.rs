//! The changes that are valid by themselves, but harm what the cluster already stores.
//!
//! Released calls accept these changes, and a released `braid --force` relies on that. So a node makes such a change and
//! reports its harms, unless the request sets `refuse_harm`. The `braid` command and the console set it. They also call these
//! functions before they send a change, for dry runs and because nodes of 0.2.0 ignore that field.
//!
//! Not here: changes that are never valid. [`Spec::check_update`] refuses those.

use braid_schema::tokens::{Token, enclosing, tokens};
use braid_schema::{Declaration, ReferenceTable, Schema};
use braid_stream::catalog::{Catalog, ChangeDocument, DocumentKind, ResourceKey};

use crate::{Delivery, Destination, Query, Source, Spec};

/// The column that tells a query with a lookback when to write a row.
pub const EMIT_COLUMN: &str = "_emit_at";

/// What a change would break.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Harm {
    #[error("another _emit_at would lose or repeat rows: create a new query")]
    EmitTimeChanged,
    #[error("source {source_name} reads this table, so each change would loop forever")]
    DeliveryLoop { source_name: String },
    #[error("delivery {delivery} writes this stream to one of these tables, so each change would loop forever")]
    SourceLoop { delivery: String },
    #[error(
        "two sources would write {table} to this stream, so a truncation or reload of one would delete the other's rows in a copy"
    )]
    SharedTable { table: String },
    #[error("query {query} reads {table}: change or delete it first")]
    TableInUse { table: String, query: String },
    #[error("the new table has no column {column:?}, which query {query} names")]
    ColumnInUse { column: String, query: String },
    #[error("in SQL, {table} means the stream: choose another name")]
    TableHidden { table: String },
    #[error("it is not compatible with version {version}: {}", conflicts.join("; "))]
    IncompatibleSchema { version: u64, conflicts: Vec<String> },
}

/// The harms of storing `spec` as the resource `key`, whether that exists or not.
pub fn of_resource(catalog: &Catalog, key: &ResourceKey, spec: &[u8]) -> Vec<Harm> {
    if key.kind == Query::KIND {
        let old = catalog.resources().get(key).and_then(|old| Query::from_bytes(&old.definition.spec).ok());
        let new = Query::from_bytes(spec).ok();
        return Vec::from_iter(old.zip(new).and_then(|(old, new)| of_query_update(&old, &new)));
    }
    if key.kind == Delivery::KIND
        && let Ok(delivery) = Delivery::from_bytes(spec)
    {
        let sources = stored_specs::<Source>(catalog);
        let mut harms =
            Vec::from_iter(sources.iter().filter_map(|(name, source)| of_delivery(&delivery, name, source)));
        // An existing mixture must not keep anybody from changing a password.
        if !catalog.resources().contains_key(key) {
            for (index, (_, first)) in sources.iter().enumerate() {
                harms.extend(sources[..index].iter().filter_map(|(_, second)| mixture(&delivery, first, second)));
            }
        }
        return harms;
    }
    if key.kind == Source::KIND
        && let Ok(source) = Source::from_bytes(spec)
        && !source.reads_kinesis()
    {
        return of_source(catalog, &key.name.to_string(), &source);
    }
    Vec::new()
}

fn of_source(catalog: &Catalog, name: &str, source: &Source) -> Vec<Harm> {
    let (old, others): (Vec<_>, Vec<_>) =
        stored_specs::<Source>(catalog).into_iter().partition(|(stored, _)| stored == name);
    let mut harms = Vec::new();
    for (delivery_name, delivery) in stored_specs::<Delivery>(catalog) {
        if loops(&delivery, source) {
            harms.push(Harm::SourceLoop { delivery: delivery_name });
        }
        for (_, other) in &others {
            let is_new = old.iter().all(|(_, old)| mixture(&delivery, old, other).is_none());
            if is_new {
                harms.extend(mixture(&delivery, source, other));
            }
        }
    }
    harms
}

/// Upserts can't tell which source a row has come from.
fn mixture(delivery: &Delivery, first: &Source, second: &Source) -> Option<Harm> {
    if delivery.upsert.is_none() || first.stream != delivery.stream || second.stream != delivery.stream {
        return None;
    }
    let first = first.selection();
    let second = second.selection();
    let table = match delivery.chosen_table() {
        Some(name) => (first.has(&name) && second.has(&name)).then(|| name.to_string()),
        None => first.overlap(&second),
    };
    table.map(|table| Harm::SharedTable { table })
}

/// The harms of a change whose body has passed [`check_document`](crate::check_document).
pub fn of_document(catalog: &Catalog, change: &ChangeDocument) -> Vec<Harm> {
    let old = catalog.documents().get(&change.key).and_then(|versions| versions.last());
    // The catalog will not store this change: it is a retry, or it is for another revision.
    let is_stored = old.map(|old| &old.body[..]) == change.body.as_deref();
    if is_stored || old.map_or(0, |old| old.revision) != change.if_revision {
        return Vec::new();
    }
    match change.key.kind {
        DocumentKind::Schema => {
            let (Some(old), Some(body)) = (old, &change.body) else { return Vec::new() };
            let (Ok(before), Ok(after)) = (Declaration::parse(&old.body), Declaration::parse(body)) else {
                return Vec::new();
            };
            Vec::from_iter(of_schema_change(old.version, &before, &after))
        }
        DocumentKind::Reference => {
            let table = TableChange {
                name: &change.key.name.to_string(),
                old: old.and_then(|old| ReferenceTable::decode_schema(&old.body).ok()),
                new: change.body.as_ref().and_then(|body| ReferenceTable::decode_schema(body).ok()),
                has_namesake_stream: catalog.stream(&change.key.name).is_some(),
            };
            table.harms(&stored_specs::<Query>(catalog))
        }
        DocumentKind::Dashboard => Vec::new(),
    }
}

/// A query with a lookback writes each row when the watermark passes the row's `_emit_at`. If that time moves across the
/// watermark, the row is written twice or never.
pub fn of_query_update(old: &Query, new: &Query) -> Option<Harm> {
    let looks_back = old.window.as_ref().is_some_and(|window| window.lookback);
    (looks_back && emit_times(&old.sql) != emit_times(&new.sql)).then_some(Harm::EmitTimeChanged)
}

/// A delivery must not write to a table whose changes a source puts into the delivery's own stream.
pub fn of_delivery(delivery: &Delivery, source_name: &str, source: &Source) -> Option<Harm> {
    loops(delivery, source).then(|| Harm::DeliveryLoop { source_name: source_name.into() })
}

fn loops(delivery: &Delivery, source: &Source) -> bool {
    let Some(Destination::Postgres(target)) = &delivery.destination else { return false };
    source.stream == delivery.stream && source.reads(target)
}

/// Readers decode all stored records with the newest schema, so it must give them the values that `old` gave.
pub fn of_schema_change(old_version: u64, old: &Declaration, new: &Declaration) -> Option<Harm> {
    let conflicts = new.conflicts_with(old).unwrap_or_else(|reason| vec![reason]);
    (!conflicts.is_empty()).then_some(Harm::IncompatibleSchema { version: old_version, conflicts })
}

/// The creation, replacement or deletion of a reference table.
pub struct TableChange<'a> {
    pub name: &'a str,
    /// The stored columns. `None` if the table is new.
    pub old: Option<Schema>,
    /// The new columns. `None` if the table is deleted.
    pub new: Option<Schema>,
    pub has_namesake_stream: bool,
}

impl TableChange<'_> {
    /// `queries` has the names and the specs of the stored queries.
    pub fn harms(&self, queries: &[(String, Query)]) -> Vec<Harm> {
        let readers = queries.iter().filter(|(_, spec)| spec.references.iter().any(|name| name == self.name));
        match (&self.old, &self.new) {
            (_, None) => {
                readers.map(|(query, _)| Harm::TableInUse { table: self.name.into(), query: query.clone() }).collect()
            }
            (None, Some(_)) if self.has_namesake_stream => vec![Harm::TableHidden { table: self.name.into() }],
            (None, Some(_)) => Vec::new(),
            (Some(old), Some(new)) => readers.filter_map(|(query, spec)| lost_column(old, new, query, spec)).collect(),
        }
    }
}

/// Finds the first column that `new` drops although the query's SQL names it.
fn lost_column(old: &Schema, new: &Schema, query: &str, spec: &Query) -> Option<Harm> {
    let sql = words(&spec.sql);
    let mut dropped = old.fields.iter().filter(|field| new.position(&field.name).is_none());
    let named = dropped.find(|field| sql.contains(&words(&field.name)))?;
    Some(Harm::ColumnInUse { column: named.name.clone(), query: query.into() })
}

/// Returns the text in lowercase, with a space on both sides of each word.
fn words(text: &str) -> String {
    format!(" {} ", text.to_lowercase().replace(|mark: char| !mark.is_alphanumeric() && mark != '_', " "))
}

/// Returns the expressions that the SQL selects as `_emit_at`, in a form that ignores case and white space.
fn emit_times(sql: &str) -> Vec<String> {
    let tokens = tokens(sql);
    let is_name = |index: &usize| tokens[*index].text.trim_matches(['"', '\'']).eq_ignore_ascii_case(EMIT_COLUMN);
    let expressions = (0..tokens.len()).filter(is_name).filter_map(|name| aliased(&tokens, name));
    expressions.map(|expression| expression.iter().map(|token| token.text.to_lowercase()).collect()).collect()
}

/// Returns the expression whose alias is `tokens[name]`. DuckDB has three forms: `x AS name`, `x name` and `name: x`.
fn aliased<'a>(tokens: &'a [Token<'a>], name: usize) -> Option<&'a [Token<'a>]> {
    let before = item_before(&tokens[..name]);
    let after = item_after(&tokens[name + 1..]);
    match (before, after) {
        ([expression @ .., keyword], _) if keyword.is("as") => Some(expression),
        ([], [colon, expression @ ..]) if colon.is(":") && !expression.first()?.is(":") => Some(expression),
        ([.., last], []) if ends_operand(last) && is_in_select_list(&tokens[..name]) => Some(before),
        _ => None,
    }
}

/// Returns the part of a list's item with which these tokens end.
fn item_before<'a>(tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    let Some(separator) = enclosing(tokens).find(|token| token.is(",") || token.is("select")) else { return tokens };
    match &tokens[tokens.partition_point(|token| token.offset <= separator.offset)..] {
        [quantifier, item @ ..] if quantifier.is("distinct") || quantifier.is("all") => item,
        item => item,
    }
}

/// Returns the part of a select list's item with which these tokens begin.
fn item_after<'a>(tokens: &'a [Token<'a>]) -> &'a [Token<'a>] {
    let mut depth = 0;
    let is_end = |token: &Token<'_>| {
        depth += token.nesting();
        depth < 0 || (depth == 0 && (token.is(",") || token.is(";") || ends_select_list(tokens, token)))
    };
    &tokens[..tokens.iter().position(is_end).unwrap_or(tokens.len())]
}

fn is_in_select_list(before: &[Token<'_>]) -> bool {
    let clause = enclosing(before).find(|token| token.is("select") || ends_select_list(before, token));
    clause.is_some_and(|keyword| keyword.is("select"))
}

/// Tells whether `token`, which is one of `tokens`, begins a later clause.
fn ends_select_list(tokens: &[Token<'_>], token: &Token<'_>) -> bool {
    let keywords =
        ["from", "where", "group", "having", "window", "qualify", "order", "limit", "union", "except", "intersect"];
    let previous = tokens[..tokens.partition_point(|other| other.offset < token.offset)].last();
    // These keywords belong to an expression: `a IS DISTINCT FROM b`, `f(a) WITHIN GROUP (…)` and `message.from`.
    let is_in_expression = previous.is_some_and(|word| word.is("distinct") || word.is("within") || word.is("."));
    !is_in_expression && keywords.iter().any(|keyword| token.is(keyword))
}

fn ends_operand(token: &Token<'_>) -> bool {
    token.is_word() || token.text.ends_with([')', ']', '"', '\''])
}

fn stored_specs<S: Spec>(catalog: &Catalog) -> Vec<(String, S)> {
    let resources = catalog.resources().iter().filter(|(key, _)| key.kind == S::KIND);
    resources
        .filter_map(|(key, resource)| Some((key.name.to_string(), S::from_bytes(&resource.definition.spec).ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Window;

    #[test]
    fn only_another_expression_changes_the_emit_time() {
        let query = |sql: &str, lookback| Query {
            sql: sql.into(),
            window: Some(Window { lookback, ..Window::default() }),
            ..Query::default()
        };
        let old = "SELECT a, greatest(_time, b) + INTERVAL 5 MINUTES AS _emit_at FROM s";
        for (new, is_harmful) in [
            ("select c,GREATEST(_time,b)+interval 5 minutes /* due */ as \"_emit_at\" from s where a > 1", false),
            ("SELECT a, greatest(_time, b) + INTERVAL 1 MINUTES AS _emit_at FROM s", true),
            ("SELECT a, greatest(c, b) + INTERVAL 5 MINUTES AS _emit_at FROM s", true),
            ("SELECT a FROM s", true),
            ("SELECT DISTINCT greatest(_time, b) + INTERVAL 5 MINUTES AS _emit_at, a FROM s", false),
            ("SELECT a, greatest(_time, b) + INTERVAL 5 MINUTES _emit_at FROM s QUALIFY c > _emit_at", false),
            ("SELECT a, greatest(_time, b) + INTERVAL 1 MINUTES _emit_at FROM s QUALIFY c > _emit_at", true),
            ("SELECT _emit_at: greatest(_time, b) + INTERVAL 5 MINUTES, _emit_at::date FROM s", false),
            ("FROM s SELECT _emit_at: greatest(_time, b) + INTERVAL 5 MINUTES ORDER BY _emit_at", false),
            ("SELECT _emit_at: greatest(_time, b) + INTERVAL 1 MINUTES FROM s", true),
        ] {
            assert_eq!(of_query_update(&query(old, true), &query(new, true)).is_some(), is_harmful, "{new}");
            assert_eq!(of_query_update(&query(old, false), &query(new, false)), None, "{new}");
        }
    }

    #[test]
    fn a_keyword_inside_an_expression_does_not_end_the_select_list() {
        for expression in [
            "CASE WHEN a IS DISTINCT FROM b THEN _time ELSE due END",
            "CASE WHEN a IS NOT DISTINCT FROM b THEN _time ELSE due END",
            "mode() WITHIN GROUP (ORDER BY _time)",
            "visit.from",
        ] {
            for form in ["SELECT {} AS _emit_at FROM s", "SELECT {} _emit_at FROM s", "SELECT _emit_at: {} FROM s"] {
                let emit_times_after = |delay| emit_times(&form.replace("{}", &format!("{expression} + {delay}")));
                assert_ne!(
                    emit_times_after("to_minutes(5)"),
                    emit_times_after("to_minutes(1)"),
                    "{expression}: {form}"
                );
            }
        }
    }
}
