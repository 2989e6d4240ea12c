//! The two items of the devices' table that a node looks into: a rule, and the CA (ADR 27).
//!
//! Invariant: every write passes [`TableRequest::guard`], and one that sets such a document must spell it out. So no call
//! stores a rule that was not checked, or a CA's key that could have been encrypted.
//!
//! Not here: the rights and the cipher (`service/devices.rs`).

use braid_stream::name::StreamName;
use braid_stream::tables::devices::{
    self, AUTHOR, AUTHORITY, AUTHORITY_NAME, DOCUMENT, ENCRYPTED_KEY, KIND, NAME, RULE,
};
use braid_stream::tables::{Action, Item, Operand, Path, Term, Value, What, Write};
use serde::Deserialize;
use serde_json::Value as Json;

use super::delegation::TUNNEL;
use super::{TableFault, TableRequest, attribute};
use crate::access::Who;
use crate::service::TableTarget;

/// Where a rule writes. Derived as the gateway's type is, so that both read the same streams from any JSON.
#[derive(Deserialize)]
struct Rule {
    #[serde(rename = "sql")]
    _sql: String,
    actions: Vec<Output>,
    error_action: Option<Output>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Output {
    Stream {
        stream: String,
        #[serde(rename = "key")]
        _key: String,
    },
    Delivery {
        delivery: String,
        stream: String,
    },
    Republish {
        #[serde(rename = "topic")]
        _topic: String,
    },
}

impl TableRequest<'_> {
    /// Checks the rules among these writes, and encrypts the CA's key.
    pub(super) async fn guard(&self, writes: &mut [Write]) -> Result<(), TableFault> {
        for Write { table, what, .. } in writes.iter_mut().filter(|write| devices::is_table(&write.table)) {
            // Gateways query by the kind, so it is in the key, which an update can't change.
            let (What::Put(key) | What::Update(key, _)) = &*what else { continue };
            if is_authority(key) {
                self.encrypt_key(table, what).await?;
            } else if devices::text(key, KIND) == Some(RULE) {
                self.check_rule(what).await?;
            } else if devices::text(key, KIND) == Some(TUNNEL) {
                remove_author(what)?;
            }
        }
        Ok(())
    }

    /// Decrypts the CA's key in an item that GetItem has found, if the caller may have it.
    pub(super) async fn reveal_key(&self, table: TableTarget, item: &mut Item) -> Result<(), TableFault> {
        if !is_authority(item) || !devices::is_table(&table.qualified_name()) {
            return Ok(());
        }
        let Some(Value::S(document)) = item.get_mut(DOCUMENT) else { return Ok(()) };
        let Some(stored) = ca_key(document) else { return Ok(()) };
        if let Some(key) = self.api.service.devices.reveal_ca_key(&self.call, table, &stored).await? {
            set_ca_key(document, key);
        }
        Ok(())
    }

    async fn encrypt_key(&self, table: &str, what: &mut What) -> Result<(), TableFault> {
        let service = &self.api.service;
        let Some(document) = new_document(what)? else { return Ok(()) };
        // Otherwise any account could make the nodes, and a restore, report a missing cluster key.
        if service.devices.lacks_cluster_key_for(document) {
            return Err(TableFault::invalid("the CA's key is encrypted with a cluster key that this node lacks"));
        }
        if ca_key(document).is_some() && service.devices.lacks_active_cluster_key() {
            return Err(TableFault::invalid("this node lacks the active cluster key, which encrypts the CA's key"));
        }
        if let Some(key) = ca_key(document).filter(|key| !key.starts_with(ENCRYPTED_KEY))
            && let Some(encrypted) = service.devices.encrypt_ca_key(table, &key)
            && service.devices.guards_devices().await?
        {
            set_ca_key(document, encrypted);
        }
        Ok(())
    }

    async fn check_rule(&self, what: &mut What) -> Result<(), TableFault> {
        let Who::User(user) = &self.call.principal.who else { return Ok(()) };
        if matches!(what, What::Update(_, actions) if actions.iter().any(|action| attribute(action) == AUTHOR)) {
            return Err(TableFault::invalid(format!("only the cluster sets a rule's author, the attribute {AUTHOR}")));
        }
        if let Some(document) = new_document(what)? {
            for (stream, delivery) in outputs(document)? {
                self.api.service.devices.authorize_rule_output(&self.call, &stream, delivery).await?;
            }
        } else if matches!(what, What::Update(..)) {
            return Ok(());
        }
        if self.api.service.devices.guards_devices().await? {
            let author = Value::S(user.arn());
            match what {
                What::Put(item) => drop(item.insert(AUTHOR.into(), author)),
                What::Update(_, actions) => {
                    actions.push(Action::Set(Path::of(AUTHOR), Term::Operand(Operand::Value(author))));
                }
                What::Delete(_) | What::Check(_) => {}
            }
        }
        Ok(())
    }
}

/// A tunnel's author tells gateways that a node has audited it. Only `delegation` may set that.
fn remove_author(what: &mut What) -> Result<(), TableFault> {
    match what {
        What::Put(item) => drop(item.remove(AUTHOR)),
        What::Update(..) => return Err(TableFault::invalid("a tunnel can only be put or deleted")),
        What::Delete(_) | What::Check(_) => {}
    }
    Ok(())
}

fn is_authority(item: &Item) -> bool {
    devices::text(item, KIND) == Some(AUTHORITY) && devices::text(item, NAME) == Some(AUTHORITY_NAME)
}

/// The document that a write sets. Fails if it depends on the stored item, which may change before the write is applied.
fn new_document(what: &mut What) -> Result<Option<&mut String>, TableFault> {
    let refusal = || {
        let table = devices::TABLE;
        TableFault::invalid(format!(
            "in {table}, the attribute {DOCUMENT} of a rule or the CA must be set to one string"
        ))
    };
    let value = match what {
        What::Put(item) => item.get_mut(DOCUMENT),
        What::Update(_, actions) => {
            let mut changes = actions.iter_mut().filter(|action| attribute(action) == DOCUMENT);
            match (changes.next(), changes.next()) {
                (None, _) => None,
                (Some(Action::Set(path, Term::Operand(Operand::Value(value)))), None) if path.steps.is_empty() => {
                    Some(value)
                }
                _ => return Err(refusal()),
            }
        }
        What::Delete(_) | What::Check(_) => None,
    };
    match value {
        Some(Value::S(document)) => Ok(Some(document)),
        Some(_) => Err(refusal()),
        None => Ok(None),
    }
}

/// The streams that a rule writes to, each with the delivery that it is meant for.
fn outputs(document: &str) -> Result<Vec<(StreamName, Option<StreamName>)>, String> {
    let unreadable = |why: String| format!("this node can't tell where the rule writes: {why}");
    let rule: Rule = serde_json::from_str(document).map_err(|error| unreadable(error.to_string()))?;
    let name = |name: &str| StreamName::parse(name).map_err(|error| unreadable(error.to_string()));
    let mut found = Vec::new();
    for output in rule.actions.iter().chain(&rule.error_action) {
        match output {
            Output::Stream { stream, .. } => found.push((name(stream)?, None)),
            Output::Delivery { delivery, stream } => found.push((name(stream)?, Some(name(delivery)?))),
            Output::Republish { .. } => {}
        }
    }
    Ok(found)
}

fn ca_key(document: &str) -> Option<String> {
    Some(serde_json::from_str::<Json>(document).ok()?.get("key")?.as_str()?.to_owned())
}

/// The document must have a key.
fn set_ca_key(document: &mut String, key: String) {
    let mut parsed: Json = serde_json::from_str(document).expect("it has a key, so it is JSON");
    parsed["key"] = key.into();
    *document = parsed.to_string();
}
