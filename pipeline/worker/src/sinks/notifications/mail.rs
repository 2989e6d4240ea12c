//! Sends mail through the operator's SMTP server.
//!
//! Invariant: unless the operator has turned TLS off, nothing is sent before the server has shown a trusted certificate.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use braid_pipeline::alert::check_address;
use mail_send::mail_builder::MessageBuilder;
use mail_send::smtp::message::Parameters;
use mail_send::{Error, SmtpClient, SmtpClientBuilder};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::message::Mail;
use crate::context::Worker;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

/// For a whole conversation.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The table `[smtp]` of the worker's configuration.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Smtp {
    pub host: String,
    /// Default: the usual one for `tls`.
    pub port: Option<u16>,
    #[serde(default)]
    pub tls: Tls,
    pub from: String,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    /// Alerts may write to these domains; `*` is any. Default: that of `from`.
    #[serde(default)]
    pub domains: Vec<String>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tls {
    #[default]
    Starttls,
    Implicit,
    None,
}

pub struct Mailer {
    smtp: Smtp,
    connector: TlsConnector,
    addresses: Vec<String>,
}

impl Smtp {
    pub fn check(&self) -> Result<(), String> {
        check_address(&self.from).map_err(|reason| format!("from: {reason}"))?;
        if self.user.is_some() != self.password_file.is_some() {
            return Err("user and password_file need each other".into());
        }
        if self.user.is_some() && self.tls == Tls::None {
            return Err("a password needs TLS".into());
        }
        Ok(())
    }

    /// The file is read each time, so that a new password needs no restart.
    pub fn password(&self) -> Result<Option<String>, Stall> {
        let Some(file) = &self.password_file else { return Ok(None) };
        let text = braid_env::text::read_blocking(file);
        let text = text.map_err(|error| Stall::caused_by(format!("smtp.password_file {}", file.display()), &error))?;
        Ok(Some(text.trim_matches(['\r', '\n']).to_owned()))
    }

    fn port(&self) -> u16 {
        self.port.unwrap_or(match self.tls {
            Tls::Starttls => 587,
            Tls::Implicit => 465,
            Tls::None => 25,
        })
    }

    fn allows(&self, address: &str) -> bool {
        let is_match = |allowed: &str| allowed == "*" || allowed.eq_ignore_ascii_case(domain(address));
        if self.domains.is_empty() {
            is_match(domain(&self.from))
        } else {
            self.domains.iter().any(|one| is_match(one))
        }
    }
}

impl Mailer {
    pub fn new(worker: &Worker, addresses: Vec<String>) -> Result<Mailer, Stall> {
        let missing =
            || Stall("mail needs a server: add [smtp] with host and from to the worker's configuration".into());
        let smtp = worker.config.smtp.clone().ok_or_else(missing)?;
        if let Some(address) = addresses.iter().find(|address| !smtp.allows(address)) {
            return Err(Stall(format!(
                "the worker may not send mail to {}: add it to smtp.domains in the worker's configuration",
                domain(address)
            )));
        }
        Ok(Mailer { smtp, connector: TlsConnector::from(Arc::new(worker.egress.tls.clone())), addresses })
    }

    /// Without a mail, it only asks whether the server would take one for these addresses.
    ///
    /// An address that the server refuses for good holds up no other. Returns those, each with the server's reply.
    pub async fn send(&self, mail: Option<Mail>) -> Result<Vec<String>, Stall> {
        let Smtp { host, tls, user, .. } = &self.smtp;
        let mut server =
            SmtpClientBuilder::new_with_tls_connector(host.clone(), self.smtp.port(), self.connector.clone())
                .implicit_tls(*tls == Tls::Implicit)
                .timeout(TIMEOUT);
        if let Some(credentials) = user.clone().zip(self.smtp.password()?) {
            server = server.credentials(credentials);
        }
        let conversation = async {
            match tls {
                Tls::None => self.converse(server.connect_plain().await?, mail).await,
                Tls::Starttls | Tls::Implicit => self.converse(server.connect().await?, mail).await,
            }
        };
        timeout(TIMEOUT, conversation).await.unwrap_or(Err(Error::Timeout)).map_err(|error| {
            Stall(format!("the mail server at {host}:{}: {}", self.smtp.port(), excerpt(&error.to_string())))
        })
    }

    async fn converse<S>(&self, mut client: SmtpClient<S>, mail: Option<Mail>) -> Result<Vec<String>, Error>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        client.mail_from(&self.smtp.from, &Parameters::new()).await?;
        let mut refused = Vec::new();
        for address in &self.addresses {
            match client.rcpt_to(address, &Parameters::new()).await {
                Err(Error::UnexpectedReply(reply)) if reply.code >= 500 && refused.len() + 1 < self.addresses.len() => {
                    refused.push(format!("{address}: {} {}", reply.code, excerpt(&reply.message)));
                }
                outcome => outcome?,
            }
        }
        if let Some(mail) = mail {
            client.data(self.encode(mail)?).await?;
        }
        let _ = client.quit().await; // the server has the mail
        Ok(refused)
    }

    fn encode(&self, Mail { id, subject, text }: Mail) -> std::io::Result<Vec<u8>> {
        let from = self.smtp.from.as_str();
        MessageBuilder::new()
            .message_id(format!("{id}@{}", domain(from)))
            .from(from)
            .to(Vec::from_iter(self.addresses.iter().map(String::as_str)))
            .subject(subject)
            .header("Auto-Submitted", mail_send::mail_builder::headers::raw::Raw::new("auto-generated"))
            .text_body(text)
            .write_to_vec()
    }
}

fn domain(address: &str) -> &str {
    address.rsplit('@').next().unwrap_or_default()
}
