//! Makes things' certificates, and writes their files.
//!
//! Invariant: a key is on disk before the registry admits its certificate, and no file is overwritten.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_devices::authority::Authority;
use braid_devices::registry::{GatewayReport, Registry, RegistryError, Thing, ThingChange};
use braid_devices::topic::check_name;
use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::commands::backup::shell_word;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line};

/// Not `ca.pem`, which is the name of the nodes' CA.
const CA_FILE: &str = "devices-ca.pem";
const CREATED_AT_ONCE: usize = 16;
/// A gateway that has been waiting for the first thing starts within this time.
const GATEWAY_WAIT: Duration = Duration::from_secs(3);

/// A thing that fails does not stop the others.
pub async fn create(
    registry: &Registry,
    names: &[String],
    dir: &Path,
    change: &ThingChange,
    format: Format,
) -> Result<(), Failure> {
    names.iter().try_for_each(|name| check_name(name)).map_err(Failure::usage)?;
    let authority = prepare(registry, dir).await?;
    let create = |name| {
        certify(&authority, name, dir, async move |certificate| {
            registry.create_thing(name, &ThingChange { certificate, ..change.clone() }).await
        })
    };
    let results: Vec<_> =
        stream::iter(names.iter().map(String::as_str).map(create)).buffered(CREATED_AT_ONCE).collect().await;
    let created =
        Vec::from_iter(names.iter().zip(&results).filter_map(|(name, result)| result.is_ok().then_some(name.as_str())));
    if !created.is_empty() {
        print_next_step(registry, &created, dir, format).await?;
    }
    let failure = results.into_iter().filter_map(Result::err).reduce(|first, other| first.and(&other));
    failure.map_or(Ok(()), Err)
}

pub async fn replace(registry: &Registry, name: &str, dir: &Path, format: Format) -> Result<(), Failure> {
    registry.get::<Thing>(name).await?;
    let admit =
        async |certificate| registry.update_thing(name, &ThingChange { certificate, ..Default::default() }).await;
    certify(&prepare(registry, dir).await?, name, dir, admit).await?;
    print_next_step(registry, &[name], dir, format).await
}

pub async fn encrypt_ca(registry: &Registry, format: Format) -> Result<(), Failure> {
    registry.encrypt_ca_key().await?;
    Ok(match format {
        Format::Json => print_json(&json!({ "encrypted": true })),
        Format::Table => print_line(
            "The key of the devices' CA is encrypted with the cluster's key. Keep a copy of cluster.key.\n\
             If it was unencrypted before, older backups still have it, and so do the nodes' logs until retention removes them.",
        ),
    }?)
}

async fn prepare(registry: &Registry, dir: &Path) -> Result<Authority, Failure> {
    let (authority, file) = (registry.prepare().await?, dir.join(CA_FILE));
    fs::create_dir_all(dir).map_err(|error| Failure::failed(format!("can't make {}: {error}", dir.display())))?;
    if !braid_env::text::read_blocking(&file).is_ok_and(|text| text.lines().eq(authority.certificate.lines())) {
        write_new(&file, &authority.certificate, 0o644)?;
    }
    Ok(authority)
}

fn files(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")))
}

async fn certify(
    authority: &Authority,
    name: &str,
    dir: &Path,
    admit: impl AsyncFnOnce(Option<Option<String>>) -> Result<(), RegistryError>,
) -> Result<(), Failure> {
    let credentials = authority.certify_thing(name)?;
    let (certificate, key) = files(dir, name);
    write_new(&key, &credentials.key, 0o600)?;
    write_new(&certificate, &credentials.certificate, 0o644).inspect_err(|_| drop(fs::remove_file(&key)))?;
    let admitted = admit(Some(Some(credentials.fingerprint))).await.map_err(Failure::from);
    if admitted.as_ref().is_err_and(|failure| failure.exit != Exit::Unknown) {
        let _ = (fs::remove_file(key), fs::remove_file(certificate));
    }
    admitted
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::new(Exit::Refused, format!("{} exists already", path.display()))
            .hint("Remove it, or choose another --dir."),
        _ => Failure::failed(format!("can't write {}: {error}", path.display())),
    })
}

async fn print_next_step(registry: &Registry, names: &[&str], dir: &Path, format: Format) -> Result<(), Failure> {
    let gateway = find_gateway(registry).await;
    let (host, port) = gateway.as_ref().map_or(("localhost", 8883), |gateway| (&gateway.host, gateway.mqtt_port));
    let (name, ca) = (names[0], dir.join(CA_FILE));
    let (certificate, key) = files(dir, name);
    let [ca_word, certificate_word, key_word] =
        [&ca, &certificate, &key].map(|path| shell_word(&path.to_string_lossy()));
    let command = format!(
        "mosquitto_pub -h {} -p {port} --cafile {ca_word} --cert {certificate_word} --key {key_word} \
         -i {name} -q 1 -t farm/{name}/temp -m '{{\"temp\": 31}}'",
        shell_word(host)
    );
    if format == Format::Json {
        let thing = |name: &&str| {
            let (certificate, key) = files(dir, name);
            json!({ "name": name, "certificate_file": certificate.to_string_lossy(), "key_file": key.to_string_lossy() })
        };
        let things = Vec::from_iter(names.iter().map(thing));
        return Ok(print_json(&json!({ "things": things, "ca_file": ca.to_string_lossy(), "command": command }))?);
    }
    let more = if names.len() > 1 { format!(", and the same for {} more", names.len() - 1) } else { String::new() };
    print_line(&format!("Wrote {}, {} and {}{more}.", ca.display(), certificate.display(), key.display()))?;
    let next =
        if gateway.is_some() { "Try it" } else { "No gateway runs. Start one with `braid gateway`, then try it" };
    Ok(print_line(&format!("{next}:\n\n  {command}"))?)
}

async fn find_gateway(registry: &Registry) -> Option<GatewayReport> {
    let started = Instant::now();
    loop {
        // One that has died is listed for some seconds more.
        let gateways = registry.list::<GatewayReport>().await.ok()?.into_iter().map(|gateway| gateway.document);
        let newest = gateways.max_by_key(|gateway| gateway.expires_s);
        if newest.is_some() || started.elapsed() > GATEWAY_WAIT {
            return newest;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
