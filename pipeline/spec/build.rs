//! Compiles the specs in `proto/` into Rust types that also print as JSON.

use std::error::Error;

const SOURCES: [&str; 7] = ["alert", "delivery", "mirror", "progress", "query", "source", "trigger"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let set = protox::compile(SOURCES.map(|name| format!("braid/pipeline/v1/{name}.proto")), ["proto"])?;
    let mut config = tonic_prost_build::Config::new();
    config.btree_map(["."]).type_attribute(".", r#"#[derive(serde::Serialize)] #[serde(rename_all = "snake_case")]"#);
    config.type_attribute("Counts", r#"#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]"#);
    config.type_attribute("Column", "#[derive(serde::Deserialize)]").boxed("Files.iceberg");
    config.boxed("SourceProgress.verification");
    for (field, name) in
        [("Files.format", "Format"), ("Files.compression", "Compression"), ("OpenSearch.rotation", "Rotation")]
    {
        config.field_attribute(field, format!(r#"#[serde(serialize_with = "crate::kind::by_name::<{name}, _, _>")]"#));
    }
    Ok(config.compile_fds(set)?)
}
