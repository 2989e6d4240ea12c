//! Where an alert's notifications go.

use crate::SpecError;
use crate::kind::{require, sized, url, within};
use crate::limits::URL_BYTES_MAX;

const ADDRESSES_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Recipient {
    /// Its URL.
    Webhook(String),
    /// The URL of its API for alerts.
    Alertmanager(String),
    /// The addresses.
    Mail(Vec<String>),
}

impl Recipient {
    /// The errors don't repeat a URL, which may hold a secret.
    pub fn parse(to: &str) -> Result<Recipient, SpecError> {
        sized("to", to, URL_BYTES_MAX)?;
        if let Some(list) = to.strip_prefix("mailto:") {
            let addresses = Vec::from_iter(list.split(',').map(|address| address.trim().to_owned()));
            within("to", addresses.len(), 1..=ADDRESSES_MAX)?;
            for address in &addresses {
                check_address(address).map_err(|reason| SpecError::new("to", reason))?;
            }
            return Ok(Recipient::Mail(addresses));
        }
        let address = to.strip_prefix("alertmanager+").unwrap_or(to);
        let is_http = address.starts_with("http://") || address.starts_with("https://");
        require("to", is_http, "must begin with http(s)://, alertmanager+http(s):// or mailto:")?;
        let url = url("to", address, &["https", "http"])?;
        if address == to {
            return Ok(Recipient::Webhook(url.into()));
        }
        require("to", url.query().is_none(), "must not have a query")?;
        let base = url.as_str().trim_end_matches('/').trim_end_matches("/api/v2/alerts");
        Ok(Recipient::Alertmanager(format!("{base}/api/v2/alerts")))
    }
}

/// Accepts only addresses that need no quotes, in a header or in an SMTP command.
pub fn check_address(address: &str) -> Result<(), String> {
    let is_made_of = |text: &str, others: &str| {
        !text.is_empty()
            && text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
    };
    match address.split_once('@') {
        Some((local, domain)) if is_made_of(local, "._+-='") && is_made_of(domain, ".-") => Ok(()),
        _ => Err(format!("{address:?} is not a plain address, such as ops@example.com")),
    }
}
