//! What a query's syntax tree says: which fields it reads, and whether it can run continuously. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_pipeline::Query;
use braid_schema::Schema;
use serde_json::Value;

/// Functions and keywords that read the clock or the session. DuckDB lists them with those that use the time zone.
const UNSTABLE: [&str; 18] = [
    "age",
    "ago",
    "current_date",
    "current_localtime",
    "current_localtimestamp",
    "current_setting",
    "current_time",
    "current_timestamp",
    "get_current_time",
    "get_current_timestamp",
    "localtime",
    "localtimestamp",
    "now",
    "pg_conf_load_time",
    "pg_postmaster_start_time",
    "today",
    "transaction_timestamp",
    "txid_current",
];
/// The others read files or DuckDB's state, or run SQL that is not in the tree.
const TABLE_FUNCTIONS: [&str; 5] = ["generate_series", "json_each", "json_tree", "range", "unnest"];

const TWICE: &str = "reading a table twice";

/// Lists [`Functions`], in one row.
pub const LIST_FUNCTIONS: &str = r"
    SELECT list(function_name) FILTER (stability = 'VOLATILE' AND function_name <> 'error') AS volatile,
           list(function_name) FILTER (function_type = 'aggregate'
               OR regexp_matches(macro_definition, '(?i)\b(avg|sum|list|string_agg)\(')) AS aggregates
    FROM duckdb_functions()";

#[derive(serde::Deserialize)]
pub struct Functions {
    volatile: BTreeSet<String>,
    aggregates: BTreeSet<String>,
}

impl Functions {
    pub fn is_aggregate(&self, name: &str) -> bool {
        self.aggregates.contains(name)
    }
}

/// Why SQL can't run continuously.
pub struct Refused {
    pub message: String,
    /// In bytes.
    pub offset: Option<usize>,
}

impl Refused {
    /// A clause has no position of its own, so that of its first expression stands in.
    pub fn at(node: &Value, message: String) -> Refused {
        let clauses = [&node["group_expressions"], &node["modifiers"]].into_iter().flat_map(descendants);
        let nodes = [node].into_iter().chain(clauses).chain(descendants(node));
        let mut offsets = nodes.filter_map(|node| usize::try_from(node["query_location"].as_u64()?).ok());
        Refused { message, offset: offsets.find(|offset| *offset <= braid_duckdb::QUERY_BYTES_MAX) }
    }
}

/// Each guess starts a DuckDB process.
const GUESSES_MAX: usize = 32;

/// The fields that a query may read. It errs on the side of too many.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    pub tree: Arc<Value>,
    /// The stream's name in the SQL.
    pub table: String,
    /// It reaches fields without naming them, as `*` does.
    pub all: bool,
    /// It does nothing with the fields that it does not name, but copy them to its result or to its `row`.
    pub passes_on: bool,
    /// It has a `VALUES`, which 0c94f23 takes for a `*`.
    pub has_values: bool,
    /// `ROWTIME` is a record's time, and no field.
    pub has_rowtime: bool,
    /// The stream's name, if the query uses it as a value.
    pub row: Option<String>,
    /// The first name of every reference to a column.
    pub named: BTreeSet<String>,
    /// The references that can't mean one of the query's own aliases or tables.
    pub required: BTreeSet<Vec<String>>,
    /// The other references.
    pub doubtful: BTreeSet<Vec<String>>,
    /// The arguments of `unnest`, which must be lists.
    pub lists: BTreeSet<Vec<String>>,
    /// In a join, the names that mean whichever stream has such a field.
    pub unassigned: BTreeSet<String>,
    /// The window's columns that the SQL uses as if they were fields.
    pub mistaken: Vec<&'static str>,
}

impl Reads {
    /// `neighbours` are the query's other streams and reference tables, with the columns that they are known to have.
    pub fn new(tree: Value, table: String, neighbours: &[(&str, &Schema)]) -> Reads {
        let tree = Arc::new(tree);
        let nodes = descendants(&tree);
        let of_type = |name: &'static str| nodes.iter().filter(move |node| node["type"] == name);
        let rows = BTreeSet::from_iter(of_type("BASE_TABLE").flat_map(|table| texts(&table["alias"])));
        let streams = of_type("BASE_TABLE").flat_map(|table| texts(&table["table_name"])).chain(rows.clone());
        let streams = BTreeSet::from_iter(streams);
        let unaliased = of_type("BASE_TABLE").filter(|table| table["alias"] == "");
        let unaliased = BTreeSet::from_iter(unaliased.flat_map(|table| texts(&table["table_name"])));
        let others = nodes.iter().filter(|node| node["class"].is_null()).flat_map(|table| texts(&table["alias"]));
        let (others, aliases) =
            (BTreeSet::from_iter(others), BTreeSet::from_iter(nodes.iter().flat_map(|node| aliases(node))));
        let unnests = of_type("FUNCTION").filter(|function| function["function_name"] == "unnest");
        let unnested = Vec::from_iter(unnests.flat_map(|function| references(&function["arguments"][0]["expression"])));

        let all = count_stars(&nodes) > 0 || nodes.iter().any(|node| reads_by_position(node));
        let mut reads = Reads { tree: tree.clone(), table, all, passes_on: passes_on(&tree), ..Reads::default() };
        reads.has_values = of_type("EXPRESSION_LIST").next().is_some();
        let foreign = Foreign::new(&nodes, &reads.table, neighbours);
        for mut path in nodes.iter().flat_map(|node| references(node)) {
            if foreign.qualifiers.contains(&path[0].to_ascii_lowercase()) && path.len() > 1 {
                continue;
            }
            let (first, is_list) = (path[0].to_ascii_lowercase(), unnested.contains(&path));
            let is_qualified = path.len() > 1 && (streams.contains(&first) || others.contains(&first));
            path.drain(..usize::from(is_qualified));
            let name = path[0].to_ascii_lowercase();
            // A table's name or alias alone is its whole row.
            let is_table = !is_qualified && (unaliased.contains(&name) || others.contains(&name));
            reads.lists.extend(is_list.then(|| path.clone()));
            if !is_qualified && rows.contains(&name) {
                (reads.all, reads.passes_on) = (true, false);
            } else if is_qualified && streams.contains(&first)
                || !is_table && !aliases.contains(&name) && !foreign.columns.contains(&name)
            {
                reads.required.insert(path);
            } else if !is_qualified {
                reads.doubtful.insert(path);
            }
            if is_table && reads.table.eq_ignore_ascii_case(&name) {
                reads.row = Some(name.clone());
            }
            reads.named.insert(name);
        }
        // A natural join accepts a wrong guess, and then matches nothing.
        if nodes.iter().any(|node| node["ref_type"] == "NATURAL") {
            reads.doubtful.clear();
        }
        reads
    }

    pub fn names(&self, name: &str) -> bool {
        self.named.iter().any(|named| named.eq_ignore_ascii_case(name))
    }

    /// Makes `path` a field.
    pub fn require(&mut self, path: Vec<String>) {
        self.row.take_if(|row| row.eq_ignore_ascii_case(&path[0]));
        self.named.insert(path[0].to_ascii_lowercase());
        self.required.insert(path);
    }

    /// These reads, and then the same with ever more of the doubtful references as fields. The fewest come first, because
    /// a field hides an alias of its name.
    pub fn guesses(&self) -> Vec<Reads> {
        let (mut guesses, doubtful) = (vec![(self.clone(), 0)], Vec::from_iter(&self.doubtful));
        for index in 0..GUESSES_MAX {
            let Some((base, next)) = guesses.get(index).cloned() else { break };
            for (position, path) in doubtful.iter().enumerate().skip(next).take(GUESSES_MAX - guesses.len()) {
                let mut guess = base.clone();
                guess.require(path.to_vec());
                guesses.push((guess, position + 1));
            }
        }
        guesses.into_iter().map(|(guess, _)| guess).collect()
    }
}

/// The names that mean another table than the stream, in lowercase.
struct Foreign {
    qualifiers: BTreeSet<String>,
    /// The stream may have these too.
    columns: BTreeSet<String>,
}

impl Foreign {
    fn new(nodes: &[&Value], table: &str, neighbours: &[(&str, &Schema)]) -> Foreign {
        let qualifiers = |name: &str| {
            let tables = nodes.iter().filter(|node| {
                node["type"] == "BASE_TABLE" && texts(&node["table_name"]) == [name.to_ascii_lowercase()]
            });
            BTreeSet::from_iter(tables.flat_map(|node| [&node["table_name"], &node["alias"]]).flat_map(texts))
        };
        let columns =
            neighbours.iter().flat_map(|(_, schema)| &schema.fields).map(|field| field.name.to_ascii_lowercase());
        Foreign {
            qualifiers: &BTreeSet::from_iter(neighbours.iter().flat_map(|(name, _)| qualifiers(name)))
                - &qualifiers(table),
            columns: &BTreeSet::from_iter(columns)
                - &nodes.iter().flat_map(|node| texts(&node["using_columns"])).collect(),
        }
    }
}

/// Without the `*` that the parser puts around each `VALUES`.
fn count_stars(nodes: &[&Value]) -> usize {
    let count = |name: &str| nodes.iter().filter(|node| node["type"] == name).count();
    count("STAR").saturating_sub(count("EXPRESSION_LIST"))
}

/// Whether the node reaches columns without a name or a `*`.
fn reads_by_position(node: &Value) -> bool {
    let is_filled = |key: &str| node[key].as_array().is_some_and(|items| !items.is_empty());
    node["type"] == "POSITIONAL_REFERENCE"
        || node["ref_type"] == "NATURAL"
        || node["type"] == "PIVOT" && !is_filled("groups")
        || node["type"] == "BASE_TABLE" && is_filled("column_name_alias")
}

/// Whether each `*` is in the outermost select list, and nothing compares the columns that it stands for.
fn passes_on(tree: &Value) -> bool {
    let nodes = descendants(tree);
    let selected = tree["select_list"].as_array().into_iter().flatten();
    let copying = selected.filter(|item| item["type"] == "STAR" && item["columns"] == false).count();
    let compares = |modifier: &Value| {
        let mut keys = modifier["orders"].as_array().into_iter().flatten();
        modifier["distinct_on_targets"]
            .as_array()
            .is_some_and(|targets| targets.is_empty() || targets.iter().any(is_constant))
            || keys.any(|key| is_constant(&key["expression"]))
    };
    copying > 0
        && copying == count_stars(&nodes)
        && !nodes.iter().any(|node| reads_by_position(node) || node["type"] == "PIVOT")
        && !tree["modifiers"].as_array().into_iter().flatten().any(compares)
        && tree["aggregate_handling"] == "STANDARD_HANDLING"
        && tree["group_expressions"].as_array().is_some_and(Vec::is_empty)
}

fn is_constant(expression: &Value) -> bool {
    expression["class"] == "CONSTANT"
}

/// Checks that the results depend on the records alone, and not on when a worker reads them. Returns the names in the SQL of the
/// streams, and then of the reference tables.
pub fn check(query: &braid_duckdb::Query, functions: &Functions, spec: &Query) -> Result<Vec<String>, Refused> {
    let streams = Vec::from_iter(spec.inputs().into_iter().map(|input| input.stream));
    let local = |name: &str| name.rsplit('/').next().unwrap_or(name).to_owned();
    let means =
        |table: &str, name: &String| name.eq_ignore_ascii_case(table) || local(name).eq_ignore_ascii_case(table);
    let (known, has_windows, mut seen) =
        (streams.iter().chain(&spec.references), spec.window.is_some(), BTreeSet::new());
    for node in descendants(&query.tree) {
        let path = texts(&node["qualified_name"]["path"]).join(".");
        let refusal = if node["type"] != "BASE_TABLE" || spec.references.iter().any(|name| means(&path, name)) {
            None
        } else if !streams.iter().any(|name| means(&path, name))
            && query.tables.iter().any(|name| name.eq_ignore_ascii_case(&path))
        {
            Some(format!(
                "there is no table {path:?}: a query reads only its stream, {:?}, one joined stream, and reference tables",
                local(&spec.stream)
            ))
        } else {
            (!seen.insert(path) && !has_windows).then(|| needs_window(TWICE))
        };
        let refusal = refusal.or_else(|| unrepeatable(node, functions));
        let refusal =
            refusal.or_else(|| across_records(node, functions).filter(|_| !has_windows).as_deref().map(needs_window));
        if let Some(refusal) = refusal {
            return Err(Refused::at(node, refusal));
        }
    }
    let spelled = |name: &String| {
        let message = format!("the query does not read its stream: add FROM {:?}", local(name));
        query.tables.iter().find(|table| means(table, name)).cloned().ok_or(Refused { message, offset: None })
    };
    known.map(spelled).collect()
}

fn unrepeatable(node: &Value, functions: &Functions) -> Option<String> {
    if node["type"] == "TABLE_FUNCTION" {
        let name = texts(&node["function"]["function_name"]).concat();
        let allowed = TABLE_FUNCTIONS.join(", ");
        let refusal = format!("{name}() is not allowed: a query reads only its stream, and may call {allowed}");
        return (!TABLE_FUNCTIONS.contains(&name.as_str())).then_some(refusal);
    }
    let (function, column) = (texts(&node["function_name"]).concat(), texts(&node["column_names"]).join("."));
    let is_difference = function == "age" && node["arguments"].as_array().is_some_and(|arguments| arguments.len() == 2);
    let is_keyword = column.starts_with("current_") || column.starts_with("local");
    let name = if node["sample"].is_object() {
        "a sample"
    } else if functions.volatile.contains(&function) || UNSTABLE.contains(&function.as_str()) && !is_difference {
        &function
    } else if is_keyword && UNSTABLE.contains(&column.as_str()) {
        &column
    } else {
        return None;
    };
    Some(format!("{name} would give other results when a worker repeats a step; for a time, use _arrival or _time"))
}

/// Names what combines records. Without windows, the SQL sees batches of any size.
pub fn across_records(node: &Value, functions: &Functions) -> Option<String> {
    let function = texts(&node["function_name"]).concat();
    let is_filled = |key: &str| node[key].as_array().is_some_and(|items| !items.is_empty());
    let what = if node["class"] == "WINDOW" {
        "OVER"
    } else if functions.aggregates.contains(&function) {
        function.trim_end_matches("_star")
    } else if is_filled("group_expressions") || node["aggregate_handling"] == "FORCE_AGGREGATES" {
        "GROUP BY"
    } else if is_filled("modifiers") {
        "DISTINCT, ORDER BY or LIMIT"
    } else if node["type"] == "SET_OPERATION_NODE" {
        "a set operation"
    } else {
        return None;
    };
    Some(what.to_owned())
}

fn needs_window(what: &str) -> String {
    let lookback = if ["OVER", TWICE].contains(&what) { "--lookback, " } else { "" };
    format!("{what} needs a window: add {lookback}--tumble or --window")
}

/// The names of columns and parameters that a node defines.
fn aliases(node: &Value) -> Vec<String> {
    let parameters = descendants(&node["lhs"]).into_iter().map(|parameter| &parameter["column_names"]);
    let mut names = Vec::from_iter(parameters.chain([&node["column_name_alias"], &node["aliases"]]).flat_map(texts));
    if node["type"] == "TABLE_FUNCTION" && names.is_empty() {
        names = texts(&node["function"]["function_name"]);
        if names.concat().starts_with("json_") {
            names = ["key", "value", "type", "atom", "id", "parent", "fullkey", "path"].map(String::from).into();
        }
    }
    names.extend(node["rename_list"].as_array().into_iter().flatten().flat_map(|renaming| texts(&renaming["value"])));
    // In `round(temp) AS temp`, the name is a field too.
    let is_read = |alias: &String| {
        descendants(node).into_iter().flat_map(references).flatten().any(|name| name.eq_ignore_ascii_case(alias))
    };
    names.extend(texts(&node["alias"]).into_iter().filter(|alias| !node["class"].is_null() && !is_read(alias)));
    names
}

/// The paths that a node reads, as they are spelled.
pub fn references(node: &Value) -> Vec<Vec<String>> {
    let spelled = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(|name| Some(name.as_str()?.to_owned())).collect()
    };
    let mut paths = vec![spelled(&node["column_names"])];
    // `name.upper()`
    if node["class"] == "FUNCTION" && node["schema"] != "main" {
        let mut path = spelled(&node["qualified_name"]["path"]);
        path.pop();
        paths.push(path);
    }
    paths.extend([&node["using_columns"], &node["exclude_list"]].into_iter().flat_map(spelled).map(|name| vec![name]));
    paths.extend(node["replace_list"].as_array().into_iter().flatten().map(|replaced| texts(&replaced["key"])));
    let qualified = node["qualified_exclude_list"].as_array().into_iter().flatten();
    let renamed = node["rename_list"].as_array().into_iter().flatten().map(|renaming| &renaming["key"]);
    paths.extend(qualified.chain(renamed).filter_map(|column| Some(vec![column["column"].as_str()?.to_owned()])));
    paths.retain(|path| !path.is_empty());
    paths
}

/// A node and all objects in it, each before its children.
pub fn descendants(node: &Value) -> Vec<&Value> {
    match node {
        Value::Array(items) => items.iter().flat_map(descendants).collect(),
        Value::Object(fields) => [node].into_iter().chain(fields.values().flat_map(descendants)).collect(),
        _ => Vec::new(),
    }
}

/// A name or a list of names, in lowercase.
pub fn texts(value: &Value) -> Vec<String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().filter_map(Value::as_str).filter(|text| !text.is_empty()).map(str::to_ascii_lowercase).collect()
}
