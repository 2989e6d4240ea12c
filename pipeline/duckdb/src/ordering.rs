//! Finds the columns whose values a query sorts or compares, from its syntax tree. Pure.
//!
//! It follows a value through aliases, subqueries and the functions that return their argument. A cast or any other
//! function ends the trail: the query has then chosen the value's type. `COLUMNS('pattern')` counts as all columns.

use std::collections::BTreeSet;

use braid_schema::text::is_time;
use serde_json::Value;

/// Each `SELECT *, *` doubles the columns, so a short query could take any amount of memory.
const COPIES_MAX: usize = 500_000;

/// These order their arguments, and return one of them.
const ORDERING: &str = "array_reverse_sort array_sort greatest least list_max list_median list_min list_reverse_sort \
    list_sort max median min quantile quantile_disc";
/// These order their second argument, and return their first.
const ORDERING_BY: &str = "arg_max arg_max_null arg_min arg_min_null argmax argmin max_by min_by";
/// These return their first argument, or its elements.
const PASSING: &str = "any_value arbitrary array_agg first first_value lag last last_value lead list list_distinct \
    list_extract lower ltrim mode nth_value nullif replace rtrim trim unnest upper";
const EXTRACTING: &str = "->> json_extract json_extract_path json_extract_path_text json_extract_string json_value";

/// Where a value comes from. Names are in lowercase.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub table: String,
    /// A column and its nested fields. A list stands for its elements.
    pub path: Vec<String>,
    /// A JSON function has made text of it, whatever its type was.
    pub is_extracted: bool,
}

impl Origin {
    /// The path in the record's JSON, which the column `_data` holds as text.
    pub fn fields(&self) -> &[String] {
        &self.path[usize::from(self.is_extracted && self.path[0] == "_data")..]
    }
}

type Origins = BTreeSet<Origin>;

#[derive(Clone)]
struct Column {
    table: String,
    name: String,
    origins: Origins,
}

/// The columns that an expression sees, in the order in which SQL tries them.
type Scope<'a> = [&'a [Column]];

struct Resolver {
    /// The given tables, and then the visible common table expressions.
    tables: Vec<(String, Vec<Column>)>,
    ordered: Origins,
    compared_with_numbers: Origins,
    copies: usize,
}

/// `tables` has the name and the columns of each table of interest.
pub fn ordered_values(tree: &Value, tables: &[(&str, Vec<String>)]) -> BTreeSet<Origin> {
    resolve(tree, tables).ordered
}

/// The [`ordered_values`], and those that the query compares with a number.
pub fn compared_values(tree: &Value, tables: &[(&str, Vec<String>)]) -> BTreeSet<Origin> {
    let resolver = resolve(tree, tables);
    &resolver.ordered | &resolver.compared_with_numbers
}

fn resolve(tree: &Value, tables: &[(&str, Vec<String>)]) -> Resolver {
    let tables = tables.iter().map(|(table, names)| {
        let table = table.to_ascii_lowercase();
        let columns = names.iter().map(|name| name.to_ascii_lowercase()).map(|name| {
            let origin = Origin { table: table.clone(), path: vec![name.clone()], is_extracted: false };
            Column { table: table.clone(), name, origins: [origin].into() }
        });
        (table.clone(), columns.collect())
    });
    let mut resolver = Resolver {
        tables: tables.collect(),
        ordered: Origins::new(),
        compared_with_numbers: Origins::new(),
        copies: 0,
    };
    resolver.query(tree, &[]);
    resolver
}

impl Resolver {
    fn query(&mut self, node: &Value, outer: &Scope) -> Vec<Column> {
        let visible = self.tables.len();
        for definition in items(&node["cte_map"]["map"]) {
            let columns = self.query(&definition["value"]["query_node"], outer);
            self.tables.push((name(&definition["key"]), renamed(columns, &definition["value"]["aliases"])));
        }
        let (inputs, outputs) = match node["type"].as_str() {
            Some("SELECT_NODE") => self.select(node, outer),
            Some("RECURSIVE_CTE_NODE") => {
                let first = renamed(self.query(&node["left"], outer), &node["aliases"]);
                self.tables.push((name(&node["cte_name"]), first.clone()));
                (Vec::new(), union(first, self.query(&node["right"], outer), false))
            }
            _ => {
                let by_name = node["setop_type"] == "UNION_BY_NAME";
                let parts = items(&node["children"]).iter().map(|child| self.query(child, outer));
                (Vec::new(), parts.fold(Vec::new(), |all, part| union(all, part, by_name)))
            }
        };
        for key in items(&node["modifiers"]).iter().flat_map(|modifier| items(&modifier["orders"])) {
            let key = &key["expression"];
            let number = key["index"].as_u64().or_else(|| key["literal"]["text"].as_str()?.parse().ok());
            let origins = match (number, key["class"].as_str()) {
                (Some(number), _) => {
                    let column = number.checked_sub(1).and_then(|index| outputs.get(index as usize));
                    merged(self.copy(column))
                }
                (_, Some("COLUMN_REF" | "STAR")) => self.expression(key, &[&[&outputs[..], &inputs], outer].concat()),
                _ => self.expression(key, &[&[&inputs[..], &outputs], outer].concat()),
            };
            self.ordered.extend(origins);
        }
        self.tables.truncate(visible);
        outputs
    }

    /// The columns of its `FROM`, and of its result.
    fn select(&mut self, node: &Value, outer: &Scope) -> (Vec<Column>, Vec<Column>) {
        let (inputs, mut outputs) = (self.table(&node["from_table"], outer), Vec::new());
        for item in items(&node["select_list"]) {
            let scope = [&[&inputs[..], &outputs], outer].concat();
            let columns = if item["class"] == "STAR" {
                self.star(item, &scope)
            } else {
                let own = items(&item["column_names"]).last().filter(|_| item["alias"] == "");
                let origins = self.expression(item, &scope);
                vec![Column { table: String::new(), name: name(own.unwrap_or(&item["alias"])), origins }]
            };
            outputs.extend(columns);
        }
        for clause in ["where_clause", "group_expressions", "having", "qualify"] {
            self.visit(&node[clause], &[&[&inputs[..], &outputs], outer].concat());
        }
        (inputs, outputs)
    }

    fn table(&mut self, node: &Value, outer: &Scope) -> Vec<Column> {
        let mut table = name(&node["alias"]);
        let columns = match node["type"].as_str() {
            Some("BASE_TABLE") => {
                let path = names(&node["qualified_name"]["path"]).join(".");
                let known = self.tables.iter().rfind(|(known, _)| *known == path);
                let columns = copy(&mut self.copies, known.into_iter().flat_map(|(_, columns)| columns));
                table = if table.is_empty() { path } else { table };
                columns
            }
            Some("SUBQUERY") => self.query(&node["subquery"]["node"], outer),
            Some("JOIN") => self.join(node, outer),
            Some("TABLE_FUNCTION") => {
                let origins = self.expression(&node["function"], outer);
                vec![Column { table: String::new(), name: name(&node["function"]["function_name"]), origins }]
            }
            Some("PIVOT") => {
                let columns = self.table(&node["source"], outer);
                self.visit(&node["aggregates"], &[&columns]);
                columns
            }
            Some("SHOW_REF") if node["show_type"] == "SUMMARY" => {
                let columns = self.query(&node["query"], outer);
                self.ordered.extend(merged(columns));
                Vec::new()
            }
            _ => Vec::new(),
        };
        let mut columns = renamed(columns, &node["column_name_alias"]);
        if !table.is_empty() {
            columns.iter_mut().for_each(|column| column.table.clone_from(&table));
        }
        columns
    }

    fn join(&mut self, node: &Value, outer: &Scope) -> Vec<Column> {
        let mut columns = self.table(&node["left"], outer);
        let mut right = self.table(&node["right"], &[&[&columns[..]], outer].concat());
        let shared = names(&node["using_columns"]);
        if let Some(last) = shared.last().filter(|_| node["ref_type"] == "ASOF") {
            let origins = self.reference(std::slice::from_ref(last), &[&[&columns[..], &right].concat()]);
            self.ordered.extend(origins);
        }
        // A column of `USING` is there once.
        for twin in right.extract_if(.., |column| shared.contains(&column.name)) {
            let kept = columns.iter_mut().find(|column| column.name == twin.name);
            kept.into_iter().for_each(|column| column.origins.extend(twin.origins.clone()));
        }
        columns.extend(right);
        self.visit(&node["condition"], &[&[&columns[..]], outer].concat());
        columns
    }

    fn star(&mut self, node: &Value, scope: &Scope) -> Vec<Column> {
        let (table, mut excluded) = (name(&node["relation_name"]), names(&node["exclude_list"]));
        excluded.extend(items(&node["qualified_exclude_list"]).iter().map(|column| name(&column["column"])));
        let is_included =
            |column: &&Column| (table.is_empty() || column.table == table) && !excluded.contains(&column.name);
        let mut columns = self.copy(scope.first().copied().unwrap_or_default().iter().filter(is_included));
        for replacement in items(&node["replace_list"]) {
            let (replaced, origins) = (name(&replacement["key"]), self.expression(&replacement["value"], scope));
            if let Some(column) = columns.iter_mut().find(|column| column.name == replaced) {
                column.origins = origins;
            }
        }
        for renaming in items(&node["rename_list"]) {
            let old = name(&renaming["key"]["column"]);
            if let Some(column) = columns.iter_mut().find(|column| column.name == old) {
                column.name = name(&renaming["value"]);
            }
        }
        columns
    }

    /// Notes what the expression orders. Returns the values that it may pass on unchanged.
    fn expression(&mut self, node: &Value, scope: &Scope) -> Origins {
        let children = items(&node["children"]);
        match (node["class"].as_str().unwrap_or_default(), node["type"].as_str().unwrap_or_default()) {
            ("COLUMN_REF", _) => self.reference(&names(&node["column_names"]), scope),
            ("STAR", _) => merged(self.star(node, scope)),
            ("FUNCTION" | "WINDOW", _) => self.function(node, scope),
            ("COMPARISON", kind) => self.compare(kind, &[&node["left"], &node["right"]], scope),
            ("BETWEEN", kind) => self.compare(kind, &[&node["input"], &node["lower"], &node["upper"]], scope),
            (_, kind @ ("COMPARE_IN" | "COMPARE_NOT_IN")) => self.compare(kind, &Vec::from_iter(children), scope),
            ("SUBQUERY", _) => {
                let mut origins = merged(self.query(&node["subquery"]["node"], scope));
                origins.extend(self.expression(&node["child"], scope));
                if is_inequality(node["comparison_type"].as_str().unwrap_or_default()) {
                    self.ordered.append(&mut origins);
                }
                if node["subquery_type"] == "SCALAR" { origins } else { Origins::new() }
            }
            ("CASE", _) => {
                let checks = items(&node["case_checks"]);
                checks.iter().for_each(|check| self.visit(&check["when_expr"], scope));
                let results = checks.iter().map(|check| &check["then_expr"]).chain([&node["else_expr"]]);
                results.flat_map(|result| self.expression(result, scope)).collect()
            }
            (_, "OPERATOR_COALESCE" | "OPERATOR_TRY") => {
                children.iter().flat_map(|child| self.expression(child, scope)).collect()
            }
            (_, "STRUCT_EXTRACT" | "ARRAY_EXTRACT") => {
                let field = Vec::from_iter(string(&node["children"][1]).map(str::to_ascii_lowercase));
                nested(self.expression(&node["children"][0], scope), &field, false)
            }
            ("LAMBDA", _) if string(&node["expr"]).is_some() => {
                extracted(self.expression(&node["lhs"], scope), &node["expr"])
            }
            _ => {
                node.as_object().into_iter().flatten().for_each(|(_, child)| self.visit(child, scope));
                Origins::new()
            }
        }
    }

    /// Goes through all expressions in a clause.
    fn visit(&mut self, node: &Value, scope: &Scope) {
        match node {
            Value::Array(children) => children.iter().for_each(|child| self.visit(child, scope)),
            Value::Object(_) => drop(self.expression(node, scope)),
            _ => {}
        }
    }

    /// DuckDB compares with a number as a number, or refuses. One time has many spellings, so its equality counts too.
    fn compare(&mut self, kind: &str, operands: &[&Value], scope: &Scope) -> Origins {
        let origins = Origins::from_iter(operands.iter().flat_map(|operand| self.expression(operand, scope)));
        let has_number = operands.iter().any(|operand| operand["class"] == "CONSTANT" && string(operand).is_none());
        if is_inequality(kind) && !has_number || operands.iter().any(|operand| string(operand).is_some_and(is_time)) {
            self.ordered.extend(origins);
        } else if has_number {
            self.compared_with_numbers.extend(origins);
        }
        Origins::new()
    }

    fn function(&mut self, node: &Value, scope: &Scope) -> Origins {
        // `wind.max()`
        let mut receiver = names(&node["qualified_name"]["path"]);
        receiver.pop();
        let is_method = !receiver.is_empty() && receiver != ["main"];
        let mut arguments = Vec::from_iter(is_method.then(|| self.reference(&receiver, scope)));
        let given = Vec::from_iter(items(&node["arguments"]).iter().map(|argument| &argument["expression"]));
        arguments.extend(given.iter().map(|argument| self.expression(argument, scope)));
        for key in [&node["order_bys"]["orders"], &node["orders"], &node["arg_orders"]].into_iter().flat_map(items) {
            let origins = self.expression(&key["expression"], scope);
            self.ordered.extend(origins);
        }
        ["filter", "filter_expr", "partitions"].into_iter().for_each(|clause| self.visit(&node[clause], scope));

        let function = name(&node["function_name"]);
        let is_in = |list: &str| list.split_ascii_whitespace().any(|listed| listed == function);
        let mut arguments = arguments.into_iter();
        if is_in(ORDERING) {
            let origins = Origins::from_iter(arguments.flatten());
            self.ordered.extend(origins.clone());
            return origins;
        }
        if is_in("if ifnull list_value") {
            return arguments.flatten().collect();
        }
        let first = arguments.next().unwrap_or_default();
        if is_in(ORDERING_BY) {
            self.ordered.extend(arguments.flatten());
        }
        match given.last() {
            Some(path) if is_in(EXTRACTING) => extracted(first, path),
            _ if is_in(ORDERING_BY) || is_in(PASSING) => first,
            _ => Origins::new(),
        }
    }

    fn reference(&mut self, path: &[String], scope: &Scope) -> Origins {
        for (columns, skipped) in scope.iter().flat_map(|columns| [(columns, 1), (columns, 0)]) {
            let Some((name, fields)) = path.get(skipped..).and_then(<[String]>::split_first) else { continue };
            let is_meant = |column: &&Column| column.name == *name && (skipped == 0 || column.table == path[0]);
            let found = self.copy(columns.iter().filter(is_meant));
            if !found.is_empty() {
                return nested(merged(found), fields, false);
            }
        }
        Origins::new()
    }

    fn copy<'a>(&mut self, columns: impl IntoIterator<Item = &'a Column>) -> Vec<Column> {
        copy(&mut self.copies, columns)
    }
}

/// Copies nothing once `copies` has reached its limit.
fn copy<'a>(copies: &mut usize, columns: impl IntoIterator<Item = &'a Column>) -> Vec<Column> {
    let is_allowed = |column: &&Column| {
        *copies += 1 + column.origins.iter().map(|origin| origin.path.len()).sum::<usize>();
        *copies <= COPIES_MAX
    };
    columns.into_iter().take_while(is_allowed).cloned().collect()
}

fn is_inequality(kind: &str) -> bool {
    ["THAN", "BETWEEN"].iter().any(|word| kind.contains(word))
}

fn merged(columns: Vec<Column>) -> Origins {
    columns.into_iter().flat_map(|column| column.origins).collect()
}

fn nested(origins: Origins, fields: &[String], is_extracted: bool) -> Origins {
    let descend = |mut origin: Origin| {
        origin.path.extend_from_slice(fields);
        origin.is_extracted |= is_extracted;
        origin
    };
    origins.into_iter().map(descend).collect()
}

/// `path` is a constant such as `'temp'`, `'$.geo.lat'` or `'/geo/lat'`.
fn extracted(origins: Origins, path: &Value) -> Origins {
    let path = string(path).unwrap_or_default().to_ascii_lowercase();
    let steps = path.split(['$', '.', '/', '[', ']', '"']);
    let fields = steps.filter(|step| !step.bytes().all(|byte| byte.is_ascii_digit() || byte == b'*'));
    nested(origins, &Vec::from_iter(fields.map(str::to_owned)), true)
}

fn union(mut columns: Vec<Column>, others: Vec<Column>, by_name: bool) -> Vec<Column> {
    for (index, other) in others.into_iter().enumerate() {
        let same =
            if by_name { columns.iter_mut().find(|column| column.name == other.name) } else { columns.get_mut(index) };
        match same {
            Some(column) => column.origins.extend(other.origins),
            None => columns.push(other),
        }
    }
    columns
}

fn renamed(mut columns: Vec<Column>, aliases: &Value) -> Vec<Column> {
    columns.iter_mut().zip(names(aliases)).for_each(|(column, alias)| column.name = alias);
    columns
}

fn string(constant: &Value) -> Option<&str> {
    constant["literal"]["text"].as_str().filter(|_| constant["literal"]["kind"] == "STRING")
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn name(text: &Value) -> String {
    text.as_str().unwrap_or_default().to_ascii_lowercase()
}

fn names(list: &Value) -> Vec<String> {
    items(list).iter().map(name).collect()
}
