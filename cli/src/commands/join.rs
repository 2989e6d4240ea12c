//! `braid cluster invite` and `braid node join`: a new machine becomes a node of a running cluster.
//!
//! ```text
//!  braid://ID:SECRET@HOST:PORT,HOST:PORT/FINGERPRINT
//!          └ an access key that may only do this, and expires      └ of the CA, so that nobody can pose as the cluster
//! ```
//! Invariant: nothing on the new machine is overwritten, apart from a `node.toml`, of which a copy stays.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use braid_client::{AccessKey, Client, ClientOptions, ClientTls, Fingerprint, KeyLimits, NewNode};
use serde_json::json;

use super::node_files::{
    Founder, MetricsIp, NodeFile, Place, at, parse_metrics, parse_place, read, write, write_secret,
};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_line};
use crate::units::time::{duration_text, parse_limit};

const SCHEME: &str = "braid://";

/// The only action that an invitation allows.
const ACTION: &str = "braid:JoinCluster";

/// The files that a cluster may give. It is trusted with everything but this machine's other files.
const FILES: [&str; 9] = [
    "ca.pem",
    "ca.key",
    "keys.toml",
    "cluster.key",
    "oidc-keys.json",
    "node.pem",
    "node.key",
    "object-store.key",
    "object-store-ca.pem",
];

#[derive(clap::Args)]
pub struct Invite {
    /// How long the invitation can be used
    #[arg(long, value_name = "DURATION", value_parser = parse_limit, default_value = "1h")]
    valid: Duration,
}

#[derive(clap::Args)]
pub struct Join {
    /// What `braid cluster invite` has printed
    // Not parsed by clap, whose error would repeat the secret.
    invitation: String,

    /// This machine's zone, and the host name or address where clients and other nodes reach it
    #[arg(value_name = "ZONE=HOST[:PORT]", value_parser = parse_place)]
    place: Place,

    /// It may be the first node of its zone
    #[arg(long)]
    new_zone: bool,

    /// Where to write the node's files
    #[arg(long, value_name = "DIR", default_value = "/etc/braid")]
    installed_in: PathBuf,

    /// Where the node will keep its data. If the directory exists, its owner gets the files
    #[arg(long, value_name = "DIR", default_value = "/var/lib/braid")]
    data_dir: PathBuf,

    /// The IP address on which to serve Prometheus metrics, or off. The port is the one after the node's own two: 7072 by default
    #[arg(long, value_name = "IP", value_parser = parse_metrics, default_value = "127.0.0.1")]
    metrics: MetricsIp,
}

/// See the module's documentation.
#[derive(Clone, Debug)]
struct Invitation {
    key: AccessKey,
    endpoints: Vec<String>,
    authorities: Vec<Fingerprint>,
}

impl FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Invitation, String> {
        let malformed = || format!("the invitation is not like {SCHEME}…; `braid cluster invite` prints one");
        let parts = text.trim().strip_prefix(SCHEME).and_then(|rest| rest.split_once('@'));
        let (key, (hosts, authorities)) =
            parts.and_then(|(key, rest)| Some((key, rest.rsplit_once('/')?))).ok_or_else(malformed)?;
        let fingerprint = |text: &str| {
            let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
            Some(Fingerprint(bytes.try_into().ok()?))
        };
        Ok(Invitation {
            key: key.parse().map_err(|_| malformed())?,
            endpoints: hosts.split(',').map(|host| format!("https://{host}")).collect(),
            authorities: authorities.split(',').map(fingerprint).collect::<Option<_>>().ok_or_else(malformed)?,
        })
    }
}

pub fn invite(args: &Invite, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let needs = |what: &str, hint: &str| Failure::usage(format!("an invitation needs {what}")).hint(hint.to_string());
    let own =
        endpoints.key()?.ok_or_else(|| needs("your access key", "Give it: --key-file FILE, or BRAID_KEY_FILE."))?;
    let ca = endpoints.ca.as_deref().ok_or_else(|| needs("the cluster's CA", "Give it: --ca FILE, or BRAID_CA."))?;
    let hosts = endpoints.given.iter().map(|it| it.strip_prefix("https://")).collect::<Option<Vec<_>>>();
    let hosts = hosts.filter(|hosts| !hosts.is_empty()).ok_or_else(|| {
        needs("endpoints with TLS", "The new node gets secrets through them: --endpoint https://HOST:PORT.")
    })?;
    let authorities = Fingerprint::of_all(read(ca)?.as_bytes()).map_err(|e| at(ca, &e))?;
    let authorities: Vec<_> = authorities.iter().map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.0)).collect();
    let key = own.limited(&KeyLimits::new().action(ACTION).valid(args.valid))?;
    let text = format!("{SCHEME}{}:{}@{}/{}", key.id(), key.secret(), hosts.join(","), authorities.join(","));
    if format == Format::Json {
        return Ok(print_json(&json!({ "invitation": text }))?);
    }
    print_line(&text)?;
    let valid = duration_text(args.valid);
    note(format, &format!("\nOn the new machine, within {valid}: sudo braid node join INVITATION ZONE=HOST"));
    note(format, "Whoever has the invitation can read and change everything: give it to nobody else.");
    Ok(())
}

pub async fn join(args: Join, patience: Duration, format: Format) -> Result<(), Failure> {
    let Join { invitation, place, new_zone, installed_in, data_dir, metrics } = args;
    let invitation: Invitation = invitation.parse().map_err(Failure::usage)?;
    if let Some(path) = ["node.key", "cluster.key"].map(|name| installed_in.join(name)).iter().find(|it| it.exists()) {
        return Err(Failure::new(Exit::Refused, format!("{} exists: this machine has a node already", path.display()))
            .hint("If that node never ran, or is removed from its cluster, delete its files first."));
    }
    let mut options = ClientOptions::default();
    options.tls = Some(ClientTls::pinned(invitation.authorities));
    options.key = Some(invitation.key);
    options.call_timeout = patience;
    let client = Client::connect(invitation.endpoints, options).await?;
    let node = client.join_cluster(&place.zone, &place.host, new_zone).await?;

    fs::create_dir_all(&installed_in).map_err(|e| at(&installed_in, &e))?;
    let owner = fs::metadata(&data_dir).ok().map(|it| (it.uid(), it.gid()));
    let names = write_files(&node, &installed_in)?;
    let configuration = installed_in.join("node.toml");
    if configuration.exists() {
        let before = installed_in.join("node.toml.before");
        fs::rename(&configuration, &before).map_err(|e| at(&before, &e))?;
    }
    let founder = |it: &braid_client::FoundingNode| Founder {
        id: it.id.0,
        zone: it.zone.clone(),
        peer: it.peer_address.clone(),
        client: it.client_address.clone(),
    };
    let file = NodeFile {
        id: node.id.0,
        cluster: &node.cluster,
        place: &place,
        metrics: metrics.address(&place, &[]),
        installed_in: &installed_in,
        data_dir: &data_dir,
        founders: &node.founders.iter().map(founder).collect::<Vec<_>>(),
        files: &names,
        settings: &settings(&node),
    };
    write(&configuration, &file.text())?;
    // Only root can give files away. Anybody else runs the node as the user who has written them.
    if let Some((user, group)) = owner.filter(|_| rustix::process::geteuid().is_root()) {
        for name in names.iter().filter(|name| is_secret(name)) {
            let path = installed_in.join(name);
            chown(&path, Some(user), Some(group)).map_err(|e| at(&path, &e))?;
        }
    }
    if format == Format::Json {
        let document = json!({ "node": node.id, "cluster": node.cluster, "configuration": configuration });
        return Ok(print_json(&document)?);
    }
    let path = configuration.display();
    print_line(&format!(
        "This machine is node {} of {}. Start it:\n  braid node --config {path}\nor, with the package:\n  \
         sudo systemctl restart braid",
        node.id, node.cluster
    ))?;
    if let Some((_, url)) = node.settings.iter().find(|(name, _)| name == "object_store") {
        note(format, &format!("It must reach {url}. Check that first:\n  braid node --config {path} --check --online"));
    }
    Ok(())
}

/// The cluster-wide settings. The OpenID issuer arrives among the files, together with its keys.
fn settings(node: &NewNode) -> Vec<(String, String)> {
    let issuer = node.files.iter().filter(|(name, _)| name == "oidc-issuer");
    node.settings.iter().cloned().chain(issuer.map(|(_, url)| ("oidc_issuer".into(), url.clone()))).collect()
}

/// Writes the files that the cluster gave. Returns their names.
fn write_files<'a>(node: &'a NewNode, dir: &Path) -> Result<Vec<&'a str>, Failure> {
    let mut names = Vec::new();
    for (name, text) in &node.files {
        if !FILES.contains(&name.as_str()) {
            continue;
        }
        let path = dir.join(name);
        if is_secret(name) {
            write_secret(&path, text)?
        } else {
            write(&path, text)?
        }
        names.push(name.as_str());
    }
    Ok(names)
}

fn is_secret(name: &str) -> bool {
    name.ends_with(".key") || name == "keys.toml"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_says_what_is_wrong_with_it_but_not_what_is_in_it() {
        let digest = BASE64_URL_SAFE_NO_PAD.encode([7; 32]);
        let good: Invitation = format!("braid://AKID~x:hush@a:1,b:2/{digest}\n").parse().unwrap();
        assert_eq!(good.endpoints, ["https://a:1", "https://b:2"]);
        assert_eq!((good.key.id(), good.key.secret()), ("AKID~x", "hush"));
        assert_eq!(good.authorities, [Fingerprint([7; 32])]);
        for bad in ["", "hush", "braid://hush", "braid://AKID:hush@a:1", "braid://AKID:hush@a:1/x", "braid://hush@a:1/"]
        {
            let why = bad.parse::<Invitation>().unwrap_err();
            assert!(why.contains("braid cluster invite") && !why.contains("hush"), "{bad}: {why}");
        }
    }
}
