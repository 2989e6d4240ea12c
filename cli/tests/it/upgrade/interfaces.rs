//! Nothing that a release offered disappears from the protobuf schemas, the Rust APIs, the Helm values, the golden bytes or
//! the console's URLs.
//!
//! Each interface is flattened to a set of lines. A release's set must be a subset of today's.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use super::{ROOT, recorded, releases, run_tool};

type Lines = BTreeSet<String>;

fn schema(descriptor: &[u8]) -> Lines {
    let mut lines = Lines::new();
    for file in FileDescriptorSet::decode(descriptor).unwrap().file {
        add_types(file.package(), &file.message_type, &file.enum_type, &mut lines);
        for service in &file.service {
            lines.extend(service.method.iter().map(|rpc| {
                let signature = (rpc.client_streaming(), rpc.input_type(), rpc.server_streaming(), rpc.output_type());
                format!("{}.{}/{} {signature:?}", file.package(), service.name(), rpc.name())
            }));
        }
    }
    lines
}

fn add_types(scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto], lines: &mut Lines) {
    for enumeration in enums {
        let name = enumeration.name();
        lines.extend(
            enumeration.value.iter().map(|value| format!("{scope}.{name}.{} = {}", value.name(), value.number())),
        );
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        lines.extend(message.field.iter().map(|field| {
            let oneof = field.oneof_index.map(|index| message.oneof_decl[index as usize].name());
            let kind = (field.label(), field.r#type(), field.type_name(), oneof);
            format!("{name}.{} = {} {kind:?}", field.name(), field.number())
        }));
        add_types(&name, &message.nested_type, &message.enum_type, lines);
        lines.insert(name);
    }
}

/// The exports, items, derived traits and members in a `public-api.txt`. An exhaustive type also has a line with its number
/// of members, because one more breaks struct literals and matches.
fn rust_api(listing: &str) -> Lines {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut api = Lines::new();
    let mut attributes = String::new();
    let mut lines = listing.lines().filter(|line| !line.is_empty());
    while let Some(line) = lines.next() {
        if line.starts_with("# ") {
            api.extend(line.split([':', ',']).skip(1).map(|name| format!("export{name}")));
        } else if line.starts_with(['#', ' ', ')']) {
            attributes += line;
        } else {
            let item = line.trim_end_matches([' ', '{', ';']);
            let body: Vec<&str> =
                if line.ends_with('{') { lines.by_ref().take_while(|line| *line != "}").collect() } else { Vec::new() };
            let members = members(item, &body);
            if item.starts_with("pub ") && !members.is_empty() && !attributes.contains("non_exhaustive") {
                api.insert(format!("{item} is exhaustive, with {} members", members.len()));
            }
            let derives = attributes.split("#[derive(").skip(1).filter_map(|rest| rest.split(')').next());
            let parts = derives.flat_map(|list| list.split(',')).chain(members.iter().map(String::as_str));
            api.extend(parts.chain([""]).map(|part| format!("{item}: {}", words(part))));
            attributes.clear();
        }
    }
    api
}

/// The fields, variants or functions of an item, or the arguments of its macros, which are wrapped anywhere.
fn members(item: &str, body: &[&str]) -> Vec<String> {
    let arguments = |text: &str| text.split([',', '{', '}']).map(str::to_owned).collect();
    if item.ends_with('!') {
        return arguments(&body.concat());
    }
    let is_last = |line: &&str| !line.starts_with("     ") && line.ends_with([',', ';', '}', ']']);
    let members = body.split_inclusive(is_last).map(<[&str]>::concat).filter(|text| !text.trim().starts_with('#'));
    members.flat_map(|text| if text.contains("! {") { arguments(&text) } else { vec![text] }).collect()
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn the_protobuf_schema_keeps_all_that_was_released() {
    let include = Path::new(ROOT).join("pipeline/spec/proto");
    let pipeline = protox::compile(files_below(&include), [&include]).unwrap();
    let now = &schema(braid_proto::FILE_DESCRIPTOR_SET) | &schema(&pipeline.encode_to_vec());
    for release in releases() {
        let released = schema(&fs::read(release.join("descriptor.bin")).unwrap());
        assert!(released.iter().any(|line| line.starts_with("braid.v1.PutRecordRequest.data = 2")));
        assert!(released.is_subset(&now), "{}: removed or changed: {:#?}", release.display(), &released - &now);
    }
}

#[test]
fn the_rust_api_keeps_all_that_was_released() {
    let now = rust_api(include_str!("../../../../client/public-api.txt"));
    // CHANGELOG.md maps the API of the first release to today's.
    for release in releases().into_iter().filter(|release| !release.ends_with("c133759")) {
        let released = rust_api(&fs::read_to_string(release.join("public-api.txt")).unwrap());
        assert!(released.is_subset(&now), "{}: removed or changed: {:#?}", release.display(), &released - &now);
    }
}

/// Compares `now` with this file of each release. A line that begins with `sample` shows that the file was understood.
fn assert_kept(file: &str, flatten: fn(&str) -> Lines, now: &str, sample: &str) {
    let now = flatten(now);
    for listing in recorded(file) {
        let released = flatten(&fs::read_to_string(&listing).unwrap());
        assert!(released.iter().any(|line| line.starts_with(sample)), "{} lacks {sample}", listing.display());
        assert!(released.is_subset(&now), "{}: removed or changed: {:#?}", listing.display(), &released - &now);
    }
}

fn plain_lines(text: &str) -> Lines {
    text.lines().map(str::to_owned).collect()
}

#[test]
fn the_rust_api_of_pipelines_keeps_all_that_was_released() {
    let now = run_tool("python3", &["tests/releases/rust_api.py", "pipeline/spec/src"]);
    assert_kept("pipeline-api.txt", rust_api, &now, "impl Schema: pub fn parse(text: &str)");
}

#[test]
fn the_rust_api_for_operators_keeps_all_that_was_released() {
    let now = run_tool("python3", &["tests/releases/rust_api.py", "admin/library/src"]);
    assert_kept("admin-api.txt", rust_api, &now, "impl ClusterView: pub async fn fetch(");
}

#[test]
fn the_helm_chart_keeps_all_released_values() {
    let now = run_tool("python3", &["tests/releases/helm_values.py", "packaging/helm/braid"]);
    assert_kept("helm-values.txt", plain_lines, &now, ".Values.node.storage.size: string");
}

#[test]
fn released_golden_bytes_are_not_edited() {
    let files = files_below(&Path::new(ROOT).join("core/stream/golden"));
    let now: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    assert_kept("golden.txt", plain_lines, &now, "Append level=1 ");
}

/// The server answers every path with the same page, so this reads the table of routes and the pages' source.
#[test]
fn the_console_keeps_the_paths_and_parameters_of_released_links() {
    let web = Path::new(ROOT).join("admin/console/web/src");
    let routes = fs::read_to_string(web.join("main.tsx")).unwrap();
    let pages: String = files_below(&web).iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    for listing in recorded("console-urls.txt") {
        for line in fs::read_to_string(&listing).unwrap().lines() {
            let is_kept = match line.strip_prefix('?') {
                Some(name) => pages.contains(&format!("param({name:?})")),
                None => routes.contains(&format!("\n  {line:?}:")),
            };
            assert!(is_kept, "{}: {line} is gone", listing.display());
        }
    }
}

#[test]
fn breaking_changes_of_the_rust_api_are_told_from_additions() {
    let listing = "#[derive(Clone, Debug)]\npub enum A {\n    One,\n}\n#[non_exhaustive]\npub enum B {\n    Two,\n}\n\
                   impl A {\n    setters! {\n        x : u8,\n    }\n    pub fn f(\n        y: u32,\n    ) -> B;\n}\n";
    for (from, to, compatible) in [
        ("Two,", "Two,\n    Three,", true),
        ("x : u8,", "w : u8, x :\n        u8,", true),
        ("    pub fn", "    #[deprecated]\n    pub fn", true),
        ("One,", "One,\n    Three,", false),
        ("Clone, ", "", false),
        ("y: u32", "y: u64", false),
        ("x : u8,", "", false),
        ("impl A", "impl B", false),
    ] {
        assert_eq!(rust_api(listing).is_subset(&rust_api(&listing.replace(from, to))), compatible, "{from} → {to}");
    }
}
