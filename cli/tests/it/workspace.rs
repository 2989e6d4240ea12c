//! Checks the workspace's layers: which crate may use which, and which of the node's modules may use which
//! (docs/ARCHITECTURE.md).
//!
//! Dependencies point one way. So the rules of streams stay free of clocks, sockets and Raft, and the log can be
//! tested without a node. A crate that is missing from the table fails the test: add it, with the crates that it may
//! use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Crate → (crates it may use, further crates that its tests may use).
const ALLOWED: &[(&str, &[&str], &[&str])] = &[
    ("braid-probe", &[], &[]),
    ("braid-stream", &["braid-probe"], &[]),
    ("braid-env", &[], &[]),
    ("braid-aws", &[], &[]),
    ("braid-s3", &["braid-env"], &[]),
    ("braid-program", &["braid-env", "braid-transport"], &[]),
    ("braid-version", &["braid-stream"], &[]),
    ("braid-duckdb", &["braid-schema"], &[]),
    ("braid-schema", &[], &[]),
    ("braid-proto", &[], &[]),
    ("braid-pipeline", &["braid-schema", "braid-stream"], &[]),
    ("braid-runner", &["braid-schema", "braid-client", "braid-pipeline", "braid-stream", "braid-env"], &[]),
    ("braid-mirror", &["braid-client", "braid-stream", "braid-env", "braid-probe"], &[]),
    (
        "braid-worker",
        &[
            "braid-aws",
            "braid-mirror",
            "braid-runner",
            "braid-schema",
            "braid-client",
            "braid-duckdb",
            "braid-pipeline",
            "braid-stream",
            "braid-env",
            "braid-program",
            "braid-s3",
            "braid-version",
        ],
        &["braid-runner"], // with its feature `testing`
    ),
    ("braid-devices", &["braid-aws", "braid-client", "braid-table-client", "braid-stream", "braid-env"], &[]),
    (
        "braid-gateway",
        &[
            "braid-aws",
            "braid-client",
            "braid-table-client",
            "braid-devices",
            "braid-env",
            "braid-program",
            "braid-remote",
            "braid-s3",
            "braid-version",
        ],
        &[],
    ),
    ("braid-remote", &["braid-env", "braid-program", "braid-version"], &[]),
    ("braid-log", &["braid-env", "braid-probe"], &[]),
    ("braid-transport", &["braid-env", "braid-probe"], &[]),
    (
        "braid-client",
        &["braid-proto", "braid-stream", "braid-env", "braid-transport", "braid-probe"],
        &["braid-client"], // with its feature `testing`
    ),
    (
        "braid-node-raft",
        &["braid-stream", "braid-log", "braid-env", "braid-proto", "braid-transport", "braid-probe"],
        &[],
    ),
    (
        "braid-node",
        &[
            "braid-node-raft",
            "braid-aws",
            "braid-program",
            "braid-stream",
            "braid-s3",
            "braid-pipeline",
            "braid-log",
            "braid-env",
            "braid-proto",
            "braid-transport",
            "braid-probe",
        ],
        &["braid-client", "braid-schema"],
    ),
    ("braid-agent", &["braid-client", "braid-stream", "braid-env", "braid-program"], &[]),
    ("braid-backup", &["braid-client", "braid-node", "braid-log", "braid-stream", "braid-env", "braid-probe"], &[]),
    ("braid-health", &["braid-client", "braid-stream", "braid-env", "braid-probe"], &[]),
    ("braid-sql", &["braid-schema", "braid-client", "braid-duckdb", "braid-stream", "braid-env"], &[]),
    ("braid-table-client", &["braid-aws", "braid-client", "braid-env"], &[]),
    ("braid-tables", &["braid-client", "braid-env", "braid-table-client"], &[]),
    (
        "braid-admin",
        &[
            "braid-schema",
            "braid-client",
            "braid-devices",
            "braid-duckdb",
            "braid-health",
            "braid-mirror",
            "braid-pipeline",
            "braid-proto",
            "braid-stream",
            "braid-tables",
            "braid-env",
        ],
        &[],
    ),
    (
        "braid-console",
        &[
            "braid-schema",
            "braid-admin",
            "braid-client",
            "braid-devices",
            "braid-pipeline",
            "braid-sql",
            "braid-stream",
            "braid-tables",
            "braid-env",
        ],
        &[],
    ),
    (
        "braid-cli",
        &[
            "braid-schema",
            "braid-admin",
            "braid-agent",
            "braid-backup",
            "braid-client",
            "braid-console",
            "braid-devices",
            "braid-mirror",
            "braid-node",
            "braid-pipeline",
            "braid-env",
            "braid-proto",
            "braid-remote",
            "braid-sql",
            "braid-s3",
            "braid-stream",
            "braid-tables",
            "braid-version",
        ],
        &["braid-jepsen"],
    ),
    ("braid-jepsen", &["braid-client", "braid-proto", "braid-stream", "braid-env"], &[]),
    (
        "braid-sim",
        &[
            "braid-runner",
            "braid-mirror",
            "braid-backup",
            "braid-health",
            "braid-pipeline",
            "braid-client",
            "braid-node",
            "braid-log",
            "braid-stream",
            "braid-env",
            "braid-proto",
            "braid-transport",
            "braid-probe",
        ],
        &[],
    ),
    (
        "braid-benches",
        &[
            "braid-aws",
            "braid-client",
            "braid-devices",
            "braid-jepsen",
            "braid-log",
            "braid-stream",
            "braid-tables",
            "braid-transport",
            "braid-env",
            "braid-proto",
        ],
        &[],
    ),
    (
        "braid-features",
        &[],
        &[
            "braid-agent",
            "braid-benches",
            "braid-client",
            "braid-console",
            "braid-node",
            "braid-remote",
            "braid-runner",
            "braid-sim",
            "braid-version",
        ],
    ),
];

/// Crates that `stream` must never use, because it is pure and synchronous.
const NOT_IN_STREAM: &[&str] = &["tokio", "openraft", "prost", "tonic", "rand", "rocksdb", "tracing", "futures-util"];

fn cargo(arguments: &str) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments.split(' ')).args(["--offline", "--locked", "--color=never"]);
    let output = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("names are text")
}

fn packages() -> Vec<Value> {
    let metadata: Value = serde_json::from_str(&cargo("metadata --no-deps --format-version=1")).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

#[test]
fn dependencies_point_one_way() {
    let packages = packages();
    let rules: BTreeMap<_, _> = ALLOWED.iter().map(|(name, uses, tests)| (*name, (*uses, *tests))).collect();
    let ours: Vec<&str> = packages.iter().map(|package| text(package, "name")).collect();
    let mut wrong = Vec::new();
    for package in &packages {
        let name = text(package, "name");
        let Some((uses, in_tests)) = rules.get(name) else {
            wrong.push(format!("{name} is not in this test's table: say what it may use"));
            continue;
        };
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let used = text(dependency, "name");
            let for_tests = text(dependency, "kind") == "dev";
            let allowed = uses.contains(&used) || (for_tests && in_tests.contains(&used));
            if ours.contains(&used) && !allowed {
                let kind = if for_tests { "its tests use" } else { "it uses" };
                wrong.push(format!("{name}: {kind} {used}, and may use only {uses:?}, in tests also {in_tests:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// `admin/` serves operators, and lies above the programs that carry records. No row of [`ALLOWED`] can change that.
#[test]
fn ingest_uses_nothing_of_admin() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let is_in = |path: &str, folder: &str| Path::new(path).starts_with(root.join(folder));
    let mut packages = packages();
    packages.retain(|package| is_in(text(package, "manifest_path"), "ingest"));
    assert!(!packages.is_empty());
    for package in &packages {
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let path = text(dependency, "path");
            assert!(!is_in(path, "admin"), "{} uses {path}", text(package, "name"));
        }
    }
}

/// Users of the client compile no C++ and need no libclang (docs/use/rust.md).
#[test]
fn the_client_needs_no_rocksdb() {
    let tree = cargo("tree -p braid-client -e normal,build --prefix none");
    assert!(tree.contains("braid-transport "), "{tree}");
    let costly = ["librocksdb-sys", "bindgen", "clang-sys", "tikv-jemalloc-sys", "braid-node"];
    let found: Vec<_> = tree.lines().filter(|line| costly.iter().any(|name| line.starts_with(name))).collect();
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn the_node_and_the_cli_need_no_library_for_tables() {
    let tree = cargo("tree -p braid-node -p braid-cli -e normal,build --prefix none");
    let is_for_tables = |line: &&str| ["iceberg", "arrow", "postgres"].iter().any(|name| line.starts_with(name));
    assert_eq!((tree.contains("braid-pipeline "), tree.lines().find(is_for_tables)), (true, None));
}

/// They would use its unoptimized instances of generic functions, such as those of atomics and slices. The libraries for tables
/// lend theirs only to the simulator's workers and checkers, which take little of its time.
#[test]
fn in_ci_the_node_and_the_simulator_link_no_unoptimized_crate() {
    let read =
        |name: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)).unwrap();
    let (manifest, wrapper) = (read("Cargo.toml"), read(".ci/rustc"));
    let optimized = wrapper.lines().find_map(|line| line.strip_prefix("simulated=")).unwrap().trim_matches('\'');
    let tree =
        cargo("tree -p braid-node -p braid-sim -e normal,no-proc-macro --prefix none --prune iceberg --prune parquet");
    let is_linked = |spec: &&str| {
        let (name, version) = spec.split_once('@').unwrap_or((spec, ""));
        tree.lines().any(|line| line.starts_with(&format!("{name} v{version}")))
    };
    let overrides = manifest.split_once("[profile.release]").unwrap().0.lines();
    let unoptimized = overrides.filter_map(|line| Some(line.strip_suffix(".opt-level = 0")?.trim_matches('"')));
    assert_eq!(
        BTreeSet::from_iter(unoptimized.filter(is_linked).map(str::to_owned)),
        optimized.split('|').map(|name| format!("braid-{}", name.replace('_', "-"))).collect()
    );
}

/// Otherwise `./scripts/test -p CRATE` compiles dependencies again.
#[test]
fn one_crate_asks_for_all_features() {
    let features = |selection: &str| -> BTreeSet<String> {
        let tree = cargo(&format!("tree {selection} -e normal,build,dev --prefix none --format {{p}}:{{f}}"));
        // Nothing can depend on a program.
        let is_program =
            |line: &str| ["cli ", "worker ", "gateway "].iter().any(|name| line.starts_with(&format!("braid-{name}")));
        tree.lines().filter(|line| !line.is_empty() && !is_program(line)).map(|line| line.replace(" (*)", "")).collect()
    };
    let (all, asked) = (features("--workspace"), features("-p braid-features"));
    assert!(all.iter().any(|line| line.starts_with("tokio v") && line.contains("test-util")), "{all:?}");
    let missing = Vec::from_iter(all.difference(&asked));
    assert!(missing.is_empty(), "make tests/features/Cargo.toml ask for these, or for what uses them: {missing:#?}");
}

#[test]
fn the_rules_of_streams_are_pure() {
    let packages = packages();
    let stream = packages.iter().find(|package| text(package, "name") == "braid-stream").expect("braid-stream");
    for dependency in stream["dependencies"].as_array().expect("dependencies") {
        let used = text(dependency, "name");
        let for_tests = text(dependency, "kind") == "dev";
        assert!(for_tests || !NOT_IN_STREAM.contains(&used), "braid-stream uses {used}");
    }
}

/// Module of `node/src` → modules it may use. An unused permission fails the test too, so that the table shows the
/// real dependencies.
const MODULES: &[(&str, &[&str])] = &[
    ("authority", &[]),
    ("config", &[]),
    ("memory", &["config"]),
    ("reconcile", &[]),
    ("tls", &["authority", "config"]),
    ("access", &["config", "tls"]),
    ("sealing", &["access"]),
    ("audit", &["access"]),
    ("metrics", &["access", "config", "memory"]),
    ("intake", &["memory", "metrics"]),
    ("throttle", &["metrics"]),
    ("tier", &["config", "metrics", "reconcile"]),
    ("read", &["memory", "sealing", "tier"]),
    ("control", &["config", "tls"]),
    ("maintenance", &["read"]),
    ("routing", &["control"]),
    ("call", &["access", "config", "memory", "read", "routing", "sealing", "tier"]),
    ("wire", &["call", "read"]),
    ("remote", &["call", "read", "routing", "wire"]),
    (
        "service",
        &[
            "access",
            "audit",
            "authority",
            "call",
            "config",
            "control",
            "maintenance",
            "memory",
            "metrics",
            "read",
            "reconcile",
            "remote",
            "routing",
            "sealing",
            "throttle",
            "tier",
            "tls",
        ],
    ),
    ("grpc", &["access", "audit", "call", "intake", "memory", "metrics", "routing", "service", "tier", "wire"]),
    ("aws", &["access", "audit", "call", "config", "intake", "memory", "metrics", "read", "routing", "service"]),
    ("listen", &["call", "control", "grpc", "intake", "aws", "remote", "service", "tier", "wire"]),
    ("restore", &["config", "control"]),
    ("jobs", &[]),
    ("background", &["config", "control", "jobs", "maintenance", "service", "tier"]),
    (
        "node",
        &[
            "tier",
            "access",
            "background",
            "config",
            "control",
            "grpc",
            "intake",
            "aws",
            "listen",
            "maintenance",
            "metrics",
            "service",
            "tls",
        ],
    ),
];

/// The modules of `braid-node-raft`, which the node exports as its own. The compiler keeps them below all others.
const RAFT_MODULES: [&str; 4] = ["clock", "index", "peer", "replication"];

/// Collects the modules that the sources below `path` name with `crate::`, except in tests.
fn used(path: &Path, found: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            used(&entry.unwrap().path(), found);
        }
    } else if !path.to_string_lossy().ends_with("tests.rs") {
        let text = std::fs::read_to_string(path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let code = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
        for after in code.split("crate::").skip(1) {
            let names = match after.strip_prefix('{') {
                Some(list) => list.split('}').next().unwrap_or_default(),
                None => after,
            };
            let word = |name: &str| name.trim().chars().take_while(|c| c.is_ascii_lowercase()).collect::<String>();
            let most = if after.starts_with('{') { usize::MAX } else { 1 };
            found.extend(names.split(',').take(most).map(word).filter(|word| !word.is_empty()));
        }
    }
}

#[test]
fn a_nodes_modules_point_one_way() {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/src"));
    let mut wrong = Vec::new();
    let mut below: BTreeSet<&str> = BTreeSet::new();
    for (module, may) in MODULES {
        for other in may.iter().filter(|other| !below.contains(*other)) {
            wrong.push(format!("{other} stands above {module}, which may use it: a ring"));
        }
        below.insert(module);
        let mut found = BTreeSet::new();
        let folder = root.join(module);
        used(&if folder.is_dir() { folder } else { root.join(format!("{module}.rs")) }, &mut found);
        found.retain(|name| name != module && !RAFT_MODULES.contains(&name.as_str()));
        let allowed: BTreeSet<String> = may.iter().map(|it| it.to_string()).collect();
        for (name, what) in found
            .difference(&allowed)
            .map(|it| (it, "uses"))
            .chain(allowed.difference(&found).map(|it| (it, "may use, and does not need,")))
        {
            wrong.push(format!("{module} {what} {name}"));
        }
    }
    let known: BTreeSet<String> = MODULES.iter().map(|it| it.0.to_string()).collect();
    for entry in std::fs::read_dir(root).unwrap() {
        let name = entry.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned();
        if name != "lib" && !known.contains(&name) {
            wrong.push(format!("{name} is not in this test's table: say what it may use"));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn the_functions_below_both_apis_know_no_messages() {
    for module in ["access", "call", "service"] {
        let mut code = String::new();
        sources(&Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/src")).join(module), &mut code);
        for message in ["braid_proto", "tonic", "serde_json"] {
            let named = code.lines().find(|line| line.contains(&format!("{message}::")));
            assert_eq!(named.filter(|_| module != "access" || message != "serde_json"), None, "{module}");
        }
    }
}

/// Without `biased`, tokio tries the branches in an order that depends on how many threads the process has started. So a run
/// of the simulator depended on the runs before it (seed 14, after 11, 12 and 13).
#[test]
fn simulated_code_selects_in_a_fixed_order() {
    for part in ["client", "core/env", "core/log", "core/raft", "node", "sim", "core/stream", "core/transport"] {
        let mut code = String::new();
        sources(&Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).join(part).join("src"), &mut code);
        assert!(!code.is_empty(), "{part} has no sources");
        let random = code.split("select! {").skip(1).find(|it| !it.trim_start().starts_with("biased;"));
        assert_eq!(random.and_then(|it| it.lines().nth(1)), None, "{part}: begin this select! with `biased;`");
    }
}

/// Appends all Rust sources below `path` to `all`.
fn sources(path: &Path, all: &mut String) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap() {
            sources(&entry.unwrap().path(), all);
        }
    } else if path.extension().is_some_and(|it| it == "rs") {
        all.push_str(&std::fs::read_to_string(path).unwrap());
    }
}

/// The public part of `code`, one string for each item or field: signatures without bodies, types in full.
fn public(code: &str) -> Vec<String> {
    let (mut items, mut lines) = (Vec::new(), code.lines());
    while let Some(line) = lines.next() {
        let start = line.trim_start();
        if !start.starts_with("pub ") && !start.starts_with("impl") {
            continue;
        }
        let whole = start.starts_with("pub enum") || start.starts_with("pub struct");
        let closing = format!("{}}}", &line[..line.len() - start.len()]);
        let is_last = |line: &str| if whole { line == closing } else { line.ends_with(['{', '}', ';']) };
        let mut item = line.to_owned();
        let mut last = is_last(line) || line.ends_with([';', ',']);
        while !last {
            let Some(next) = lines.next() else { break };
            item.extend(["\n", next]);
            last = is_last(next);
        }
        items.push(item);
    }
    items
}

/// The client's API uses only its own types, so that `braid.proto` can change without a new client API.
#[test]
fn the_clients_api_has_no_wire_types() {
    let mut code = String::new();
    sources(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../client/src")), &mut code);
    let items = public(&code);
    assert!(items.iter().any(|item| item.contains("pub async fn describe_stream")), "{} items", items.len());
    let on_wire = ["v1::", "braid_proto", "BraidClient"];
    let wrong: Vec<_> = items.iter().filter(|item| on_wire.iter().any(|name| item.contains(name))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The page names code as `Type::function` and `folder/file.rs`. All of it must exist, so that readers find it.
#[test]
fn the_life_of_a_record_names_what_is_there() {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let crates = ["client", "core/env", "core/log", "core/raft", "node", "proto", "core/stream", "core/transport"]
        .map(|name| root.join(name).join("src"));
    let mut code = String::new();
    crates.iter().for_each(|path| sources(path, &mut code));
    let page = std::fs::read_to_string(root.join("docs/internals/life-of-a-record.md")).unwrap();
    let mut missing = Vec::new();
    for quoted in page.split('`').skip(1).step_by(2) {
        if quoted.contains('/') {
            let there = root.join(quoted).exists() || crates.iter().any(|path| path.join(quoted).exists());
            missing.extend((!there).then_some(quoted));
        } else if let Some((of, name)) = quoted.split_once("::") {
            let name = name.split('(').next().unwrap_or_default();
            let there = |name: &str| code.contains(&format!("fn {name}")) || code.contains(&format!(" {name}("));
            let owner = of.split("::").last().unwrap_or_default();
            let owned = ["struct", "enum", "trait", "mod"].iter().any(|it| code.contains(&format!("{it} {owner}")));
            let name = name.split("::").last().unwrap_or_default();
            let variant = code.contains(&format!("    {name},")) || code.contains(&format!("    {name} {{"));
            missing.extend(
                (!owned && of != "braid_stream"
                    || !there(name) && !variant && !code.contains(&format!("struct {name}")))
                .then_some(quoted),
            );
        }
    }
    assert!(missing.is_empty(), "docs/internals/life-of-a-record.md names what is not there: {missing:?}");
}
