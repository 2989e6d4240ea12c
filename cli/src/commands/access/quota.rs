//! `braid access quota`: what an account may use, and what it does use.

use braid_client::{AccountShares, AccountUsage};
use serde_json::{Map, Value, json};

use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_table, table};
use crate::units::size::{bytes_text, parse_bytes};

/// Limit how much of the cluster an account may use, or show what it uses
///
/// The quota covers all regions, and a shard with raised limits counts as several.
/// An account that has more already keeps it, and gets nothing more.
///
/// Examples:
///   braid access quota
///   braid access quota 111122223333 --streams 10 --shards 40 --stored 500GiB
///   braid access quota 111122223333 --shards none
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The account's twelve digits [default: your own]
    account: Option<String>,
    /// The most streams, or none for no limit
    #[arg(long, value_name = "NUMBER", value_parser = parse_count, requires = "account")]
    streams: Option<Most<u32>>,
    /// The most open shards of all streams together, or none for no limit
    #[arg(long, value_name = "NUMBER", value_parser = parse_count, requires = "account")]
    shards: Option<Most<u32>>,
    /// The most bytes in all streams and the device store, or none for no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size, requires = "account")]
    stored: Option<Most<u64>>,
}

/// A limit; `None`: there is none.
#[derive(Copy, Clone, Debug)]
struct Most<T>(Option<T>);

fn parse_count(text: &str) -> Result<Most<u32>, String> {
    match text {
        "none" => Ok(Most(None)),
        text => text.parse().map(|most| Most(Some(most))).map_err(|_| "it is neither a number nor none".into()),
    }
}

fn parse_size(text: &str) -> Result<Most<u64>, String> {
    match text {
        "none" => Ok(Most(None)),
        text => match parse_bytes(text)? {
            0 => Err("use 1B to refuse all further writes, or none for no limit".into()),
            most => Ok(Most(Some(most))),
        },
    }
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let Args { account, streams, shards, stored } = args;
    let account = account.unwrap_or_default();
    let client = endpoints.connect().await?;
    let mut usage = client.account_usage(&account).await?;
    if streams.is_some() || shards.is_some() || stored.is_some() {
        let mut quota = usage.quota;
        quota.streams = streams.map_or(quota.streams, |most| most.0);
        quota.shards = shards.map_or(quota.shards, |most| most.0);
        quota.stored_bytes = stored.map_or(quota.stored_bytes, |most| most.0);
        let stored_bytes = usage.stored_bytes;
        usage = client.set_quota(&account, quota).await?;
        usage.stored_bytes = stored_bytes;
    }
    let shares = client.account_shares(&account).await?;
    if format == Format::Json {
        let account = if account.is_empty() { &shares.account } else { &account };
        return Ok(print_json(&to_json(account, &usage, &shares))?);
    }
    let mut shown = table(&["", "used", "most"]);
    let or_no_limit = |most: Option<String>| most.unwrap_or_else(|| "no limit".into());
    for (what, used, most) in
        [("streams", usage.streams, usage.quota.streams), ("shards", usage.open_shards, usage.quota.shards)]
    {
        shown.add_row([what.into(), used.to_string(), or_no_limit(most.map(|most| most.to_string()))]);
    }
    let stored = usage.stored_bytes.map_or_else(|| "unknown".into(), bytes_text);
    shown.add_row(["stored".into(), stored, or_no_limit(usage.quota.stored_bytes.map(bytes_text))]);
    for share in shares.shares.iter().filter(|share| share.used > 0) {
        shown.add_row([format!("share of {}", share.limit), share.used.to_string(), share.most.to_string()]);
    }
    Ok(print_table(&shown)?)
}

fn to_json(account: &str, usage: &AccountUsage, shares: &AccountShares) -> Value {
    let shares =
        shares.shares.iter().map(|share| (share.limit.clone(), json!({ "used": share.used, "most": share.most })));
    json!({
        "account": account,
        "streams": { "used": usage.streams, "most": usage.quota.streams },
        "shards": { "used": usage.open_shards, "most": usage.quota.shards },
        "stored_bytes": { "used": usage.stored_bytes, "most": usage.quota.stored_bytes },
        "shares": Map::from_iter(shares),
    })
}
