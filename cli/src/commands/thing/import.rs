//! `braid thing import`: a thing for each row of a CSV file.
//!
//! Invariants: nothing is written before the whole file has been checked. A thing that exists keeps its credentials, so
//! another run undoes no revocation and no rotation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use braid_devices::authority::KeyType;
use braid_devices::lwm2m::credential::parse_psk;
use braid_devices::password::check_password;
use braid_devices::registry::{Thing, ThingChange, Watch};
use braid_devices::topic::{check_name, thing_name};
use braid_devices::x509::{SigningRequest, X509};
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::certificates::{CREATED_AT_ONCE, Enrollment, files};
use super::identity::{Identity, key_types, parse_file};
use super::status::CredentialStatus;
use super::{Settings, open_registry, parse_silence};
use crate::commands::documents;
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::input::{Keys, TextOptions};
use crate::output::{Format, print_json, print_result, print_table, steps, table};

/// All rows are kept in memory.
const ROWS_MAX: usize = 100_000;
const BYTES_MAX: usize = 256 << 20;
/// In the name of a column that must not become an attribute, which every reader of the registry sees.
const SECRET_PARTS: [&str; 16] = [
    "passw",
    "passphrase",
    "passcode",
    "pwd",
    "secret",
    "credential",
    "psk",
    "keyhex",
    "pincode",
    "authcode",
    "connectionstring",
    "kennwort",
    "schlüssel",
    "motdepasse",
    "contraseña",
    "senha",
];
/// The same, but only at the end of one of the name's words: `AppKey` and `Token 2`, but not `Keyboard`.
const SECRET_ENDINGS: [&str; 4] = ["key", "keys", "token", "tokens"];
/// The same, but only as a whole word.
const SECRET_WORDS: [&str; 8] = ["pass", "pw", "pin", "puk", "auth", "ki", "opc", "sas"];

#[derive(clap::Args)]
pub struct Args {
    /// A CSV file with a header, or - for standard input
    file: PathBuf,
    /// Where to write NAME.pem, NAME.key and devices-ca.pem
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// The type of new keys
    #[arg(long, value_name = "TYPE", value_parser = key_types(), default_value = "ecdsa")]
    key_type: KeyType,
    #[command(flatten)]
    defaults: Settings,
    /// Make this column an attribute, although its name suggests a secret; repeat it for several
    #[arg(long, value_name = "COLUMN")]
    public_column: Vec<String>,
    /// Only show how the file is read; it needs no cluster
    #[arg(long)]
    dry_run: bool,
    /// The file's encoding, such as windows-1252 [default: UTF-8, or what a byte order mark says]
    #[arg(long, value_name = "NAME", value_parser = crate::input::parse_encoding)]
    encoding: Option<&'static braid_env::text::Encoding>,
    /// The character between fields, or tab [default: the one in the header]
    #[arg(long, value_name = "CHARACTER", value_parser = crate::input::parse_delimiter)]
    delimiter: Option<u8>,
    /// Skip N lines above the header
    #[arg(long, value_name = "N")]
    skip_lines: Option<u64>,
}

struct Row {
    name: String,
    identity: Identity,
    change: ThingChange,
}

enum Outcome {
    Created,
    Updated,
    Unchanged,
}

pub async fn run(args: Args, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let rows = args.read()?;
    if args.dry_run {
        return show(&rows, format);
    }
    let registry = open_registry(endpoints).await?;
    for policy in BTreeSet::from_iter(rows.iter().filter_map(|row| row.change.policy.as_ref()?.as_ref())) {
        registry.require_policy(policy).await?;
    }
    let enrollment = &Enrollment::prepare(&registry, &args.dir, rows.iter().map(|row| &row.identity)).await?;
    let (progress, mut counts) = (steps(rows.len() as u64), [0; 3]);
    let imports = rows.iter().map(|row| async move { (row, import(enrollment, row).await) });
    let mut results = stream::iter(imports).buffer_unordered(CREATED_AT_ONCE);
    while let Some((row, result)) = results.next().await {
        let stopped = || Failure::failed(format!("The import stopped at {}. Another run continues it.", row.name));
        counts[result.map_err(|failure| failure.and(&stopped()))? as usize] += 1;
        progress.inc(1);
    }
    progress.finish_and_clear();
    let [created, updated, unchanged] = counts;
    let kept = if created < rows.len() { " Existing things kept their credentials." } else { "" };
    let line = format!("Things: {created} created, {updated} updated, {unchanged} unchanged.{kept}");
    Ok(print_result(format, &line, json!({ "created": created, "updated": updated, "unchanged": unchanged }))?)
}

async fn import(enrollment: &Enrollment<'_>, Row { name, identity, change }: &Row) -> Result<Outcome, Failure> {
    let (registry, (certificate, key)) = (enrollment.registry, files(enrollment.dir, name));
    // Marks the thing's files as this command's own, so that it may replace them after an interruption.
    let marker = key.with_extension("importing");
    let outcome = if let Some(thing) = registry.table.get::<Thing>(name).await? {
        let watched_s = registry.table.get::<Watch>(name).await?.map(|watch| watch.document.silent_after_s);
        let is_watched_so = change.silent_after_s.is_none_or(|wanted_s| wanted_s == watched_s);
        if is_watched_so && thing.document.clone().changed(change)? == thing.document {
            Outcome::Unchanged
        } else {
            registry.update_thing(name, change).await?;
            Outcome::Updated
        }
    } else {
        let written = match identity {
            Identity::NewKey(_) => vec![certificate, key],
            Identity::Request(_) => vec![certificate],
            Identity::Certificate(_) | Identity::Password(_) | Identity::Psk(_) => Vec::new(),
        };
        if marker.exists() {
            written.iter().for_each(|file| drop(fs::remove_file(file)));
        } else if !written.is_empty() && !written.iter().any(|file| file.exists()) {
            fs::write(&marker, "")?;
        }
        enrollment.create(name, identity, change).await?;
        Outcome::Created
    };
    let _ = fs::remove_file(marker);
    Ok(outcome)
}

impl Args {
    fn read(&self) -> Result<Vec<Row>, Failure> {
        let failed = |error| Failure::usage(format!("can't read {}: {error}", self.file.display()));
        let file = BufReader::new(documents::open(&self.file).map_err(failed)?);
        // With lines to skip, the reader expects CSV.
        let (options, text) =
            TextOptions::for_table(file, self.encoding, self.delimiter, self.skip_lines.or(Some(0))).map_err(failed)?;
        let (mut rows, mut lines, mut bytes) = (Vec::new(), BTreeMap::new(), 0);
        let read = options.read(text, &Keys::Position, &mut |item| {
            bytes += item.data.len();
            if rows.len() == ROWS_MAX || bytes > BYTES_MAX {
                return Err(Failure::usage(format!("a file has at most {ROWS_MAX} rows and {} MiB", BYTES_MAX >> 20)));
            }
            let cells = serde_json::from_slice(&item.data).expect("a row of CSV is an object of texts");
            let row = self.row(&cells).map_err(|why| Failure::usage(format!("{}: {why}", item.label)))?;
            if let Some(first) = lines.insert(row.name.clone(), item.label.clone()) {
                return Err(Failure::usage(format!("{}: {} is in {first} too", item.label, row.name)));
            }
            rows.push(row);
            Ok(())
        });
        read.map_err(|failure| failure.and(&Failure::usage("No row was imported.")))?;
        if rows.is_empty() {
            return Err(Failure::usage(format!("{} has no row below its header", self.file.display())));
        }
        Ok(rows)
    }

    fn row(&self, cells: &BTreeMap<String, String>) -> Result<Row, String> {
        let (mut names, mut identities, mut change) =
            (Vec::new(), Vec::new(), ThingChange::from(self.defaults.clone()));
        for (column, cell) in cells {
            let (word, value) = (column.to_lowercase().replace(|c: char| !c.is_alphanumeric(), ""), cell.trim());
            match word.as_str() {
                "name" | "thing" | "thingname" => names.push(value.to_owned()),
                "username" => names.push(thing_name(value)),
                // A column without a name is a data frame's index.
                _ if value.is_empty() || column.is_empty() => {}
                "policy" => change.policy = Some(Some(check_name(value).map(|()| value.into())?)),
                "silentafter" => change.silent_after_s = Some(Some(parse_silence(value)?)),
                "password" if value != cell => return Err("the password begins or ends with a space".into()),
                "password" => identities.push(check_password(value).map(|()| Identity::Password(value.into()))?),
                "csr" => identities.push(Identity::Request(self.pem(value, SigningRequest::from_pem)?)),
                "certificate" => identities.push(Identity::Certificate(self.pem(value, X509::from_pem)?)),
                "psk" => identities.push(Identity::Psk(parse_psk(value)?)),
                _ if value.contains("PRIVATE KEY-----") => {
                    return Err(format!("the column {column:?} has a private key, which would be readable by all"));
                }
                _ if suggests_secret(column)
                    && !self.public_column.iter().any(|name| name.eq_ignore_ascii_case(column)) =>
                {
                    return Err(format!(
                        "the column {column:?} would be readable by all: call it password or psk, or remove it; \
                         if it is no secret, name it with --public-column"
                    ));
                }
                _ => change.attributes.push((column.clone(), value.into())),
            }
        }
        let Ok([name]) = <[String; 1]>::try_from(names) else {
            return Err("the header needs exactly one of the columns name, thing, thing name and user name; \
                        --skip-lines N skips a title"
                .into());
        };
        check_name(&name)?;
        if identities.len() > 1 {
            return Err("give only one of password, psk, csr and certificate".into());
        }
        Thing::default().changed(&change).map_err(|error| error.to_string())?;
        Ok(Row { name, identity: identities.pop().unwrap_or(Identity::NewKey(self.key_type)), change })
    }

    /// The cell has PEM, or a path from the CSV file's directory.
    fn pem<T>(&self, cell: &str, parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
        if cell.contains("-----BEGIN") {
            return parse(cell);
        }
        let file = Path::new(".").join(&self.file).with_file_name(cell.replace('\\', "/"));
        parse_file(&file, parse).map_err(|failure| failure.to_string())
    }
}

fn suggests_secret(column: &str) -> bool {
    let mut spaced = String::new();
    for character in column.chars() {
        if character.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(character);
    }
    let lower = spaced.to_lowercase();
    let words = Vec::from_iter(lower.split(|c: char| !c.is_alphabetic()));
    let is_secret = |word: &&str| SECRET_WORDS.contains(word) || SECRET_ENDINGS.iter().any(|end| word.ends_with(end));
    let joined = words.concat();
    words.iter().any(is_secret) || SECRET_PARTS.iter().any(|part| joined.contains(part))
}

fn show(rows: &[Row], format: Format) -> Result<(), Failure> {
    let (mut things, mut lines) = (Vec::new(), table(&["thing", "credential", "policy", "attributes"]));
    for Row { name, identity, change } in rows {
        let credential = match identity {
            Identity::NewKey(_) => "new key",
            Identity::Request(_) => "csr",
            Identity::Certificate(_) => "certificate",
            Identity::Password(_) => "password",
            Identity::Psk(_) => "psk",
        };
        let thing = Thing::default().changed(change)?;
        let [_, _, policy, attributes] = super::cells(&thing, &CredentialStatus::new(&thing, &BTreeMap::new()));
        lines.add_row([name, credential, &policy, &attributes]);
        things.push(
            json!({ "name": name, "credential": credential, "policy": thing.policy, "attributes": thing.attributes }),
        );
    }
    Ok(if format == Format::Json { print_json(&json!({ "things": things })) } else { print_table(&lines) }?)
}

#[cfg(test)]
mod tests {
    use super::suggests_secret;

    #[test]
    fn columns_of_secrets_are_told_from_others() {
        for column in ["Pre-Shared Key", "Token", "PW", "APPKEY", "sim_pin2", "WifiPass", "DTLS PSK", "Pass word"] {
            assert!(suggests_secret(column), "{column}");
        }
        for column in ["Site", "Keyboard", "Shipping", "Author", "Compass", "PWM"] {
            assert!(!suggests_secret(column), "{column}");
        }
    }
}
