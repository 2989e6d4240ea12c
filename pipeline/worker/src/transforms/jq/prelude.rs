//! The definitions that precede a user's program.

use braid_pipeline::metadata::header_map;
use braid_stream::metadata::Metadata;
use serde_json::json;

/// After a definition, `import` and `include` are syntax errors.
const RESTRICTIONS: &str =
    r#"def modulemeta: error("modules can't be imported"); def input: error("No more inputs"); "#;

/// What jq refuses, but programs of release 0c94f23 may use. Each is left out unless the program has its word.
const EXTENSIONS: [(&str, &str); 11] = [
    ("isboolean", r#"def isboolean: type == "boolean";"#),
    ("isnumber", r#"def isnumber: type == "number";"#),
    ("isstring", r#"def isstring: type == "string";"#),
    ("isarray", r#"def isarray: type == "array";"#),
    ("isobject", r#"def isobject: type == "object";"#),
    ("pow10", "def pow10: pow(10; .);"),
    ("ilogb", "def ilogb: if . == 0 or isnan then -2147483648 elif isinfinite then 2147483647 else logb end;"),
    ("halt", "def halt($code): halt;"),
    ("path_value", "def path_value(f): path(f) as $path | [$path, getpath($path)];"),
    ("@htmld", HTMLD),
    ("fromdate", FROMDATE),
];

/// jq compiles `@name` to `format("name")`.
const HTMLD: &str = r#"def _format($name): format($name);
    def format($name): if $name != "htmld" then _format($name) else tostring
        | gsub("&(?<entity>lt|gt|amp|apos|quot);"; {lt: "<", gt: ">", amp: "&", apos: "'", quot: "\""}[.entity]) end;"#;

/// Also takes a fraction of a second and an offset. Inside the first definition, `fromdate` is jq's own.
const FROMDATE: &str = r#"def fromdateiso8601: . as $text | try fromdate catch (. as $error
        | ($text | strings | capture("^(?<day>[0-9-]{10})[Tt ](?<time>[0-9:]{8})((?<fraction>[.][0-9]{1,6})[0-9]*)?"
            + "([Zz]|(?<sign>[+-])(?<hours>[0-9]{2}):?(?<minutes>[0-9]{2})?)$")) // error($error)
        | ("\(.day)T\(.time)Z" | fromdate) + ("0" + .fraction | tonumber)
            - (.sign + "1" | tonumber) * ((.hours // 0 | tonumber) * 3600 + (.minutes // 0 | tonumber) * 60));
    def fromdate: fromdateiso8601;"#;

/// The input of a program that reads metadata is a pair of the record and its [`variables`].
const BINDINGS: &str = ".[1] as [$headers, $producer_time_ms] | .[0] | ";

pub fn reads_metadata(program: &str) -> bool {
    program.contains("$headers") || program.contains("$producer_time_ms")
}

pub fn variables(metadata: &Metadata) -> String {
    json!([header_map(metadata), metadata.producer_time_ms()]).to_string()
}

/// It has no line break, so the program's lines keep their numbers.
pub fn for_program(program: &str) -> String {
    let used = EXTENSIONS.iter().filter(|(word, _)| program.contains(word));
    let definitions =
        used.fold(RESTRICTIONS.to_owned(), |prelude, (_, definition)| prelude + &definition.replace('\n', "") + " ");
    if reads_metadata(program) { definitions + BINDINGS } else { definitions }
}
