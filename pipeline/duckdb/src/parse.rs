//! Parses a user's query with DuckDB's own parser, without running it.

use std::collections::BTreeSet;

use braid_schema::tokens::{Token, replace, tokens};
use serde_json::{Value, json};

use crate::quote::encoded;
use crate::{Error, Session, SqlError, identifier};

/// Bounds the parser's time and the size of the syntax tree.
pub const QUERY_BYTES_MAX: usize = 64 * 1024;

/// One `SELECT` statement with valid syntax. Its names are not checked.
#[derive(Clone, Debug)]
pub struct Query {
    /// The SQL to run: the user's, with spaces for the `STREAM` of `SELECT STREAM`, so that positions stay the same.
    pub text: String,
    /// The tables and files that it names after `FROM` and `JOIN`, as they are spelled, without its common table
    /// expressions. The parts of a qualified name are joined with dots.
    pub tables: BTreeSet<String>,
    /// The statement's node, as `json_serialize_sql` gives it.
    pub tree: Value,
}

impl Session {
    /// Parses `query`. A refusal is an [`Error::Sql`], with the position of a syntax error. The session stays usable.
    ///
    /// It also takes Kinesis Analytics' `SELECT STREAM`. Where that could be a column with an alias, as in
    /// `SELECT stream name`, only `STREAM` in capitals is the keyword.
    pub async fn parse(&mut self, query: &str) -> Result<Query, Error> {
        let parsed = self.parse_exactly(query).await;
        let tokens = tokens(query);
        let is_keyword = |[select, stream, next]: &[Token<'_>; 3]| {
            let starts_operand = next.text.starts_with(['"', '\'', '(']) || next.is_word();
            let is_column = next.is("as") || next.is("from") || !starts_operand && next.text != "*";
            let is_meant = parsed.is_err() || stream.text == "STREAM" && starts_operand;
            select.is("select") && stream.is("stream") && !is_column && is_meant
        };
        let triples = tokens.windows(3).map(|three| [three[0], three[1], three[2]]);
        let keywords = Vec::from_iter(triples.filter(is_keyword).map(|[_, stream, _]| stream));
        let mut text = query.to_owned();
        let parsed = if keywords.is_empty() {
            parsed
        } else {
            text = replace(query, &keywords, |word| " ".repeat(word.len()));
            self.parse_exactly(&text).await.or_else(|error| parsed.map_err(|_| error))
        };
        match parsed {
            Err(Error::Sql(error)) => Err(self.name_reserved_word(&text, error).await.into()),
            parsed => parsed,
        }
    }

    /// The SQL of an expression in a syntax tree, in brackets. It has a user's text, so it needs [`subquery`](crate::subquery).
    pub async fn expression_sql(&mut self, expression: &Value) -> Result<String, Error> {
        let select = json!({
            "type": "SELECT_NODE",
            "select_list": [expression],
            "from_table": { "type": "EMPTY" },
            "cte_map": { "map": [] },
            "aggregate_handling": "STANDARD_HANDLING",
        });
        let statements = json!({ "error": false, "statements": [{ "node": select }] }).to_string();
        let rows = self.rows(&format!("SELECT json_deserialize_sql({}) AS sql", encoded(&statements))).await?;
        let sql = rows.first().and_then(|row| row["sql"].as_str()?.strip_prefix("SELECT "));
        sql.map(|sql| format!("({sql})")).ok_or_else(|| SqlError::parser("it is not an expression").into())
    }

    /// Adds a hint if the query is valid once the word at the error, or the one before it, is in quotes.
    async fn name_reserved_word(&mut self, query: &str, mut error: SqlError) -> SqlError {
        let tokens = tokens(query);
        let Some(at) = tokens.iter().position(|token| Some(token.offset) == error.offset_bytes) else { return error };
        for suspect in &tokens[at.saturating_sub(1)..=at] {
            // In quotes, the start of an unfinished clause would pass for an alias.
            if !suspect.is_word() || suspect.is("from") || suspect.is("where") {
                continue;
            }
            let occurrences = Vec::from_iter(tokens.iter().copied().filter(|token| token.is(suspect.text)));
            if self.parse_exactly(&replace(query, &occurrences, identifier)).await.is_ok() {
                let word = suspect.text;
                error.message += &format!("; {word} is a keyword: for a column or a table, write {}", identifier(word));
                break;
            }
        }
        error
    }

    async fn parse_exactly(&mut self, query: &str) -> Result<Query, Error> {
        let refusal = |message: &str| Error::Sql(SqlError::parser(message));
        if query.len() > QUERY_BYTES_MAX {
            return Err(refusal(&format!("the query has {} bytes; the limit is {QUERY_BYTES_MAX}", query.len())));
        }
        if query.contains('\0') {
            return Err(refusal("the query contains a NUL character"));
        }
        let row = self.run(&format!("SELECT json_serialize_sql({}) AS parsed", encoded(query))).await?;
        // serde_json stops at 128 levels, which also bounds the recursion below.
        let row: Value = serde_json::from_slice(&row).map_err(|_| refusal("the query is nested too deeply"))?;
        match SqlError::from_json(&row["parsed"]) {
            Some(error) if error.message.starts_with("Only SELECT") => {
                return Err(refusal("only a SELECT statement is allowed; a PIVOT needs its values: ON column IN (…)"));
            }
            Some(error) => return Err(error.locate(query).into()),
            None => {}
        }
        match row["parsed"]["statements"].as_array().map_or(&[][..], Vec::as_slice) {
            [] => Err(refusal("the query is empty")),
            [statement] => {
                let mut tables = BTreeSet::new();
                collect_tables(&statement["node"], &mut Vec::new(), &mut tables);
                Ok(Query { text: query.to_owned(), tables, tree: statement["node"].clone() })
            }
            several => Err(refusal(&format!("expected one statement, found {}", several.len()))),
        }
    }
}

/// `scope` holds the names of the visible common table expressions. One is not visible in its own definition, unless
/// it is recursive: `WITH a AS (FROM a) FROM a` reads the table `a`.
fn collect_tables<'a>(node: &'a Value, scope: &mut Vec<&'a str>, tables: &mut BTreeSet<String>) {
    let outer = scope.len();
    match node {
        Value::Array(items) => items.iter().for_each(|item| collect_tables(item, scope, tables)),
        Value::Object(fields) => {
            for definition in node["cte_map"]["map"].as_array().into_iter().flatten() {
                collect_tables(&definition["value"], scope, tables);
                scope.extend(definition["key"].as_str());
            }
            if node["type"] == "RECURSIVE_CTE_NODE" {
                scope.extend(node["cte_name"].as_str());
            }
            if node["type"] == "BASE_TABLE" {
                let path = node["qualified_name"]["path"].as_array().into_iter().flatten();
                let name = path.filter_map(Value::as_str).collect::<Vec<_>>().join(".");
                if !scope.iter().any(|defined| defined.eq_ignore_ascii_case(&name)) {
                    tables.insert(name);
                }
            }
            for (_, child) in fields.iter().filter(|(field, _)| *field != "cte_map") {
                collect_tables(child, scope, tables);
            }
        }
        _ => {}
    }
    scope.truncate(outer);
}
