use braid_admin::options::destination::{files, search};
use clap::{CommandFactory, Parser};

use super::*;
use crate::commands::resource::edit::edit;

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Line {
    #[arg(long, value_parser = Flags::unset_parser())]
    unset: Vec<String>,
    #[command(flatten)]
    flags: Flags,
}

fn updated(spec: &Delivery, line: &str) -> Result<Delivery, String> {
    let (line, mut spec) = (Line::try_parse_from(line.split_whitespace()).unwrap(), spec.clone());
    edit(&mut spec, &line.flags, &line.unset).map_err(|failure| failure.to_string())?;
    Ok(spec)
}

fn created(line: &str) -> Result<Delivery, String> {
    updated(&Delivery { stream: "clicks".into(), ..Default::default() }, line)
}

fn example(flag: &str) -> &'static str {
    match flag {
        "every" | "retry-for" | "keep-snapshots" | "function-timeout" => "7s",
        "batch-bytes" | "function-batch-bytes" => "7KiB",
        "bandwidth" => "7MiB",
        "function-retries" => "7",
        "format" => "raw",
        "compression" => "zstd",
        "time-zone" => "Asia/Tokyo",
        "extension" => ".x",
        "s3-endpoint" => "https://s3.example",
        "rotation" => "week",
        "backup-to" | "errors-to" => "file:///copy",
        "attribute" | "backup-option" | "errors-option" => "format=raw",
        "delete-older" | "drops" | "gzip" | "short-names" | "keep-partition-columns" | "keep-slashes" => "",
        _ => "x",
    }
}

#[test]
fn each_flag_is_refused_by_name_or_applied_and_can_be_unset() {
    for destination in [
        "--to file:///lake",
        "--to s3://lake --function f",
        "--to s3://lake --format iceberg",
        "--to postgres://u@db.example/d --table t",
        "--to postgres://u@db.example/d --table t --upsert id",
        "--to opensearch+https://search.example/clicks",
        "--to https://app.example",
        "--to braid+https://centre.example/clicks",
    ] {
        let base = created(destination).unwrap();
        for flag in Line::command().get_arguments().filter_map(|argument| argument.get_long()) {
            // A schema comes from the cluster: python/tests/ tests these flags.
            if ["unset", "schema-version", "create-table"].contains(&flag) {
                continue;
            }
            match updated(&base, &format!("--{flag} {}", example(flag))) {
                Err(message) if flag == "column" && base.upsert.is_some() => assert!(message.starts_with("--upsert")),
                Err(message) => assert!(message.starts_with(&format!("--{flag}")), "{flag}: {message}"),
                Ok(changed) => {
                    assert_ne!(changed, base, "{destination} ignores --{flag}");
                    let is_permanent = ["upsert", "version-column"].contains(&flag)
                        || (flag == "partition-by" && base.iceberg().is_some());
                    if !is_permanent && !destination.contains(&format!("--{flag} ")) {
                        assert_eq!(updated(&changed, &format!("--unset {flag}")).unwrap(), base, "{flag}");
                    }
                }
            }
        }
    }
}

#[test]
fn an_update_keeps_what_it_does_not_name() {
    let settings = "--s3-endpoint https://s3.example --format parquet --every 3s";
    let old = created(&format!("--to s3://old --partition-by a,b {settings}")).unwrap();
    let change = "--to s3://new --backup-to s3://raw --backup-option compression=gzip";
    let new = updated(&old, change).unwrap();
    assert_eq!(new, created(&format!("{change} {settings} --prefix a=!{{field:a}}/b=!{{field:b}}/")).unwrap());
    assert_eq!(new.backup.unwrap().compression(), braid_pipeline::Compression::Gzip);
    assert!(updated(&old, "--to https://app.example").unwrap_err().contains("can't be changed"));
}

#[test]
fn partition_columns_are_omitted_from_the_first_parquet_file_or_not_at_all() {
    let omits = |spec: Result<Delivery, String>| files(&mut spec.unwrap()).unwrap().omit_partition_columns;
    let line = "--to file:///lake --partition-by page --format parquet";
    let (omitting, keeping) = (created(line).unwrap(), created(&format!("{line} --keep-partition-columns")).unwrap());
    for change in ["--every 3s", "--partition-by page,day --format parquet"] {
        assert!(omits(updated(&omitting, change)) && !omits(updated(&keeping, change)), "{change}");
    }
    assert_eq!(updated(&keeping, "--unset keep-partition-columns").unwrap(), omitting);
    let lines = updated(&omitting, "--format jsonl").unwrap();
    assert_eq!(updated(&lines, "--format parquet").unwrap(), omitting);
    // Older workers can run these.
    assert!(!omits(Ok(lines)) && !omits(created("--to file:///lake --format parquet")));
}

#[test]
fn slashes_are_kept_while_the_prefix_has_partition_keys() {
    let keeps = |spec: Result<Delivery, String>| files(&mut spec.unwrap()).unwrap().keep_slashes;
    let spec = created("--to s3://lake --function f --prefix !{partitionKeyFromLambda:k}/ --keep-slashes").unwrap();
    assert!(keeps(updated(&spec, "--every 3s")));
    assert!(!keeps(updated(&spec, "--unset keep-slashes")) && !keeps(updated(&spec, "--prefix flat/")));
}

#[test]
fn the_index_is_the_end_of_an_opensearch_url() {
    let mut spec = created("--to opensearch+http://search.example:9200/proxy/clicks/").unwrap();
    let search = search(&mut spec).unwrap();
    assert_eq!((&*search.url, &*search.index), ("http://search.example:9200/proxy", "clicks"));
}

#[test]
fn a_mistake_names_its_flag_and_no_secret() {
    for (line, expected) in [
        ("--to ./lake", "--to: must begin with"),
        ("--to file://lake", "--to: needs an absolute path"),
        ("--to opensearch+http://search.example/", "--to: names no index"),
        ("--to postgres://u:hunter2@db.example/d --table t", "--to: must not hold a password"),
        ("--to postgres://u@db.example/d", "--table: is missing"),
        ("--to postgres://u@db.example/d --table t --password-env hunter2", "--password-env: no variable"),
        ("--to file:///lake --token-env PATH", "--token-env: does not apply"),
        ("--to postgres://u@db.example/d --table t --version-column ts", "--version-column applies only"),
        ("--to postgres://u@db.example/d --table t --upsert id --delete-older", "--delete-older: needs a version"),
        ("--to opensearch+http://search.example/i --upsert id --version-column ts", "--version-column: applies only"),
        ("--to file:///lake --every 1h", "--every: must be 0 to 900000"),
        ("--to file:///lake --backup-to file:///raw --backup-option size=1", "--backup-option: unexpected"),
    ] {
        let message = created(line).unwrap_err();
        assert!(message.starts_with(expected) && !message.contains("hunter2"), "{line}: {message}");
    }
}
