//! Makes things' credentials, and writes their files.
//!
//! Invariant: a key is on disk before the registry admits its certificate, and no file is overwritten.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_devices::authority::{Authority, Holder, KeyType};
use braid_devices::credentials::CredentialChange;
use braid_devices::lwm2m::credential::PskCipher;
use braid_devices::password::PasswordHash;
use braid_devices::registry::{GatewayReport, Registry, RegistryError, Thing, ThingChange};
use braid_devices::topic::check_name;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::identity::Identity;
use crate::commands::backup::shell_word;
use crate::exit::{Exit, Failure};
use crate::output::{Format, note, print_json, print_line};

/// Not `ca.pem`, which is the name of the nodes' CA.
const CA_FILE: &str = "devices-ca.pem";
/// For devices that can't read an ECDSA certificate.
const RSA_CA_FILE: &str = "devices-ca-rsa.pem";
pub const CREATED_AT_ONCE: usize = 16;
/// A gateway that has been waiting for the first thing starts within this time.
const GATEWAY_WAIT: Duration = Duration::from_secs(3);

/// A thing that fails does not stop the others.
pub async fn create(
    registry: &Registry,
    names: &[String],
    dir: &Path,
    identity: &Identity,
    change: &ThingChange,
    format: Format,
) -> Result<(), Failure> {
    names.iter().try_for_each(|name| check_name(name)).map_err(Failure::usage)?;
    if names.len() > 1 && matches!(identity, Identity::Request(_) | Identity::Certificate(_)) {
        return Err(Failure::usage("--csr and --certificate are for one thing").hint("For many: braid thing import"));
    }
    let enrollment = Enrollment::prepare(registry, dir, [identity]).await?;
    let create = |name| enrollment.create(name, identity, change);
    let results: Vec<_> =
        stream::iter(names.iter().map(String::as_str).map(create)).buffered(CREATED_AT_ONCE).collect().await;
    let created =
        Vec::from_iter(names.iter().zip(&results).filter_map(|(name, result)| result.is_ok().then_some(name.as_str())));
    if !created.is_empty() {
        print_next_step(registry, &created, dir, identity, format).await?;
    }
    let failure = results.into_iter().filter_map(Result::err).reduce(|first, other| first.and(&other));
    failure.map_or(Ok(()), Err)
}

/// The thing keeps its password.
pub async fn certify(
    registry: &Registry,
    name: &str,
    dir: &Path,
    identity: &Identity,
    keep_old: bool,
    format: Format,
) -> Result<(), Failure> {
    let old = registry.get::<Thing>(name).await?.document;
    let admit = async |new| {
        let credentials =
            (!keep_old).then_some(CredentialChange::RemoveCertificates).into_iter().chain([new]).collect();
        registry.update_thing(name, &ThingChange { credentials, ..ThingChange::default() }).await
    };
    Enrollment::prepare(registry, dir, [identity]).await?.enroll(name, identity, admit).await?;
    print_next_step(registry, &[name], dir, identity, format).await?;
    if let Some(id) = old.certificates().first().filter(|_| keep_old) {
        note(format, &format!("When the device has switched: braid thing revoke {name} --certificate-id {id}"));
    }
    Ok(())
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

/// Gives things their credentials.
pub struct Enrollment<'a> {
    pub registry: &'a Registry,
    pub dir: &'a Path,
    authority: Authority,
}

impl<'a> Enrollment<'a> {
    /// Writes the roots that devices with these identities must trust.
    pub async fn prepare(
        registry: &'a Registry,
        dir: &'a Path,
        identities: impl IntoIterator<Item = &Identity>,
    ) -> Result<Enrollment<'a>, Failure> {
        let mut authority = registry.prepare().await?;
        fs::create_dir_all(dir).map_err(|error| Failure::failed(format!("can't make {}: {error}", dir.display())))?;
        write_root(&dir.join(CA_FILE), &authority.certificate)?;
        let identities = Vec::from_iter(identities);
        if identities.iter().any(|identity| matches!(identity, Identity::Psk(_))) {
            registry.require_lwm2m_layout().await?;
        }
        if identities.iter().any(|identity| identity.key_type() == Some(KeyType::Rsa)) {
            authority = registry.add_rsa_root(authority).await?;
            write_root(&dir.join(RSA_CA_FILE), authority.rsa_certificate.as_deref().unwrap_or_default())?;
        }
        Ok(Enrollment { registry, dir, authority })
    }

    pub async fn create(&self, name: &str, identity: &Identity, change: &ThingChange) -> Result<(), Failure> {
        let admit = async |new| {
            self.registry.create_thing(name, &ThingChange { credentials: vec![new], ..change.clone() }).await?;
            match identity {
                Identity::Certificate(x509) => self.registry.adopt_certificate(x509, name).await,
                _ => Ok(()),
            }
        };
        self.enroll(name, identity, admit).await
    }

    async fn enroll(
        &self,
        name: &str,
        identity: &Identity,
        admit: impl AsyncFnOnce(CredentialChange) -> Result<(), RegistryError>,
    ) -> Result<(), Failure> {
        let (credential, written) = self.make(name, identity).await?;
        let admitted = admit(credential).await.map_err(Failure::from);
        if admitted.as_ref().is_err_and(|failure| failure.exit != Exit::Unknown) {
            written.iter().for_each(|file| drop(fs::remove_file(file)));
        }
        admitted
    }

    /// Also returns the files that it has written.
    async fn make(&self, name: &str, identity: &Identity) -> Result<(CredentialChange, Vec<PathBuf>), Failure> {
        let (certificate, key) = files(self.dir, name);
        match identity {
            &Identity::NewKey(key_type) => {
                let (authority, name) = (self.authority.clone(), name.to_owned());
                let issued = spawn_blocking(move || authority.certify(Holder::Thing(&name), key_type));
                let issued = issued.await.expect("it does not panic")?;
                write_new(&key, &issued.key, 0o600)?;
                write_new(&certificate, &issued.certificate, 0o644).inspect_err(|_| drop(fs::remove_file(&key)))?;
                Ok((CredentialChange::AddIssued(issued.fingerprint), vec![certificate, key]))
            }
            Identity::Request(request) => {
                let signed = self.authority.sign(Holder::Thing(name), request)?;
                write_new(&certificate, &signed.to_pem(), 0o644)?;
                Ok((CredentialChange::AddIssued(signed.fingerprint()), vec![certificate]))
            }
            Identity::Certificate(x509) => {
                self.authority.check_registrable(x509).map_err(Failure::usage)?;
                self.registry.adopt_certificate(x509, name).await?;
                Ok((CredentialChange::AddRegistered(x509.fingerprint()), Vec::new()))
            }
            Identity::Password(password) => Ok((set_password(password.clone()).await?, Vec::new())),
            Identity::Psk(psk) => {
                let credential = PskCipher::new(&self.authority)?.encrypt(name, psk);
                Ok((CredentialChange::SetLwm2m(credential), Vec::new()))
            }
        }
    }
}

pub async fn set_password(password: String) -> Result<CredentialChange, Failure> {
    let hash = spawn_blocking(move || PasswordHash::new(&password)).await.expect("it does not panic");
    hash.map(CredentialChange::SetPassword).map_err(Failure::usage)
}

/// The certificate's and the key's.
pub fn files(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")))
}

fn write_root(file: &Path, pem: &str) -> Result<(), Failure> {
    let has_it = |text: String| text.replace('\r', "").contains(pem.trim_end());
    if braid_env::text::read_blocking(file).is_ok_and(has_it) { Ok(()) } else { write_new(file, pem, 0o644) }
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

async fn print_next_step(
    registry: &Registry,
    names: &[&str],
    dir: &Path,
    identity: &Identity,
    format: Format,
) -> Result<(), Failure> {
    let gateway = find_gateway(registry).await;
    let (host, port) = gateway.as_ref().map_or(("localhost", 8883), |gateway| (&gateway.host, gateway.mqtt_port));
    let (name, ca) = (names[0], dir.join(CA_FILE).to_string_lossy().into_owned());
    let written = |name: &str| {
        let (certificate, key) = files(dir, name);
        let [certificate, key] = [certificate, key].map(|path| path.to_string_lossy().into_owned());
        (identity.key_type().map(|_| certificate), matches!(identity, Identity::NewKey(_)).then_some(key))
    };
    let (certificate, key) = written(name);
    let word = |file: &Option<String>| file.as_deref().map_or("FILE".into(), shell_word);
    let login = match identity {
        Identity::Password(_) => format!("-u {name} -P PASSWORD"),
        _ => format!("--cert {} --key {}", word(&certificate), word(&key)),
    };
    let command = format!(
        "mosquitto_pub -h {} -p {port} --cafile {} {login} -i {name} -q 1 -t farm/{name}/temp -m '{{\"temp\": 31}}'",
        shell_word(host),
        shell_word(&ca)
    );
    if format == Format::Json {
        let thing = |name: &&str| {
            let (certificate, key) = written(name);
            json!({ "name": name, "certificate_file": certificate, "key_file": key })
        };
        let things = Vec::from_iter(names.iter().map(thing));
        return Ok(print_json(&json!({ "things": things, "ca_file": ca, "command": command }))?);
    }
    let more = if names.len() > 1 { format!(", and the same for {} more", names.len() - 1) } else { String::new() };
    print_line(&match (certificate, key) {
        (Some(certificate), Some(key)) => format!("Wrote {ca}, {certificate} and {key}{more}."),
        (Some(certificate), None) => format!("Wrote {ca} and {certificate}."),
        _ => format!("Wrote {ca}."),
    })?;
    if identity.key_type() == Some(KeyType::Rsa) {
        print_line(&format!("A device that has only RSA must trust {}.", dir.join(RSA_CA_FILE).display()))?;
    }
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
