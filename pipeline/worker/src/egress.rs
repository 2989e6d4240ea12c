//! The hosts that resources may reach, and the clients that reach them.
//!
//! A rule matches a URL's host as written: a network never allows a name, so DNS can't widen it. Clients follow no
//! redirect and use no proxy.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use url::Url;

use crate::config::Config;
use crate::stall::Stall;

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Egress {
    rules: Vec<Rule>,
    /// The text of `ca_file` from which `tls` was made.
    pub ca_pem: Option<String>,
    /// Trusts the system's CAs and those of `ca_file`.
    pub tls: ClientConfig,
    /// For URLs that [`Egress::allow`] has returned. Each request sets its own timeout.
    pub http: reqwest::Client,
}

struct Rule {
    hosts: Hosts,
    port: Option<u16>,
}

enum Hosts {
    Network(IpNet),
    Name(String),
    /// With its leading dot.
    Subdomains(String),
}

impl Egress {
    pub fn new(config: &Config) -> Result<Egress, Stall> {
        let malformed =
            |text| Stall(format!("hosts: {text:?} is not NAME, *.DOMAIN, ADDRESS or NETWORK, with an optional :PORT"));
        let rules = config.hosts.iter().map(|text| Rule::parse(text).ok_or_else(|| malformed(text)));
        let ca_pem = read_ca_file(config)?;
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let tls = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(roots(config, ca_pem.as_deref())?)
            .with_no_client_auth();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(32)
            .user_agent(concat!("braid/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|error| Stall::caused_by("can't make an HTTP client", &error))?;
        Ok(Egress { rules: rules.collect::<Result<_, _>>()?, ca_pem, tls, http })
    }

    /// Whether `config`'s CA file has the text that these clients trust.
    pub fn has_current_cas(&self, config: &Config) -> Result<bool, Stall> {
        Ok(read_ca_file(config)? == self.ca_pem)
    }

    /// Parses a destination's URL, if the operator allows its host.
    pub fn allow(&self, url: &str) -> Result<Url, Stall> {
        let url = Url::parse(url).map_err(|error| Stall::caused_by("the URL is malformed", &error))?;
        let host = url.host_str().unwrap_or_default().to_ascii_lowercase();
        // The library knows the ports of all our schemes but PostgreSQL's.
        let port = url.port_or_known_default().unwrap_or(5432);
        if self.rules.iter().any(|rule| rule.allows(&host, port)) {
            return Ok(url);
        }
        Err(Stall(format!(
            "the worker may not connect to {host}:{port}: add it to `hosts` in the worker's configuration"
        )))
    }
}

fn read_ca_file(config: &Config) -> Result<Option<String>, Stall> {
    let Some(file) = &config.ca_file else { return Ok(None) };
    let pem = braid_env::text::read_blocking(file);
    pem.map(Some).map_err(|error| Stall::caused_by(format!("ca_file {}", file.display()), &error))
}

fn roots(config: &Config, ca_pem: Option<&str>) -> Result<RootCertStore, Stall> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let (Some(file), Some(pem)) = (&config.ca_file, ca_pem) else { return Ok(roots) };
    let unusable = |error: &dyn std::error::Error| Stall::caused_by(format!("ca_file {}", file.display()), error);
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| unusable(&error))?;
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.map_err(|error| unusable(&error))?).map_err(|error| unusable(&error))?;
    }
    Ok(roots)
}

/// Reads a response's body. `None` if it is longer than `most` bytes.
pub async fn read_body(mut response: reqwest::Response, most: usize) -> Result<Option<Vec<u8>>, reqwest::Error> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
        if body.len() + chunk.len() > most {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

impl Rule {
    fn parse(text: &str) -> Option<Rule> {
        if let Some(hosts) = Hosts::parse(text) {
            return Some(Rule { hosts, port: None });
        }
        let (hosts, port) = text.rsplit_once(':')?;
        Some(Rule { hosts: Hosts::parse(hosts)?, port: Some(port.parse().ok()?) })
    }

    fn allows(&self, host: &str, port: u16) -> bool {
        let matches = match (&self.hosts, address(host)) {
            (Hosts::Network(network), Some(address)) => network.contains(&address),
            (Hosts::Name(name), None) => name == host,
            (Hosts::Subdomains(domain), None) => is_name(host) && host.ends_with(domain),
            _ => false,
        };
        matches && self.port.is_none_or(|allowed| allowed == port)
    }
}

impl Hosts {
    fn parse(text: &str) -> Option<Hosts> {
        if let Some(network) = address(text).map(IpNet::from).or_else(|| text.parse().ok()) {
            return Some(Hosts::Network(network));
        }
        let text = text.to_ascii_lowercase();
        match text.strip_prefix("*.") {
            Some(domain) => is_name(domain).then(|| Hosts::Subdomains(format!(".{domain}"))),
            None => is_name(&text).then_some(Hosts::Name(text)),
        }
    }
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().as_ref().map(IpAddr::to_canonical)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn egress(hosts: &[&str]) -> Result<Egress, Stall> {
        Egress::new(&Config { hosts: hosts.iter().map(ToString::to_string).collect(), ..Config::default() })
    }

    #[test]
    fn only_listed_hosts_are_allowed() {
        let egress = egress(&["DB.example:5432", "*.lake.example", "192.0.2.0/24:443", "::1"]).unwrap();
        for url in ["postgres://u@db.EXAMPLE/d", "http://a.lake.example:9", "https://192.0.2.7", "http://[::1]:8"] {
            assert!(egress.allow(url).is_ok(), "{url}");
        }
        for url in [
            "http://db.example",
            "http://lake.example",
            "http://otherlake.example",
            "http://a.lake.example@other.example",
            "postgres://u@%2Frun%2Fa.lake.example/d",
            "http://192.0.2.7",
            "https://192.0.2.7.example",
            "http://localhost",
        ] {
            assert!(egress.allow(url).unwrap_err().0.contains("add it to `hosts`"), "{url}");
        }
    }

    #[test]
    fn a_replaced_ca_file_is_noticed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let replace = || std::fs::write(&file, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
        replace();
        let config = Config { ca_file: Some(file.path().into()), ..Config::default() };
        let egress = Egress::new(&config).unwrap();
        assert!(egress.has_current_cas(&config).unwrap());
        replace();
        assert!(!egress.has_current_cas(&config).unwrap());
    }

    #[test]
    fn a_malformed_rule_is_refused() {
        for rule in ["", "*", "https://db.example", "db.example:port", "192.0.2.0/33"] {
            assert!(egress(&[rule]).is_err_and(|stall| stall.0.starts_with("hosts:")), "{rule}");
        }
    }
}
