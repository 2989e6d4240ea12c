//! The checks of another cluster's address, and of a delivery's destination there.

use url::Position;

use crate::kind::{require, sized, stream_name, url, within};
use crate::{RemoteCluster, RemoteStream, SpecError, Uses, limits, secret};

/// The port on which nodes serve clients, unless they are told otherwise.
const CLIENT_PORT: u16 = 7070;

impl RemoteCluster {
    /// Takes `HOST:PORT,HOST:PORT`. Without a scheme, an endpoint has that of the one before it, or else `http://`.
    pub fn set_endpoints(&mut self, list: &str) {
        let mut scheme = "http";
        self.endpoints.clear();
        for endpoint in list.split(',').map(str::trim) {
            let address;
            (scheme, address) = endpoint.split_once("://").unwrap_or((scheme, endpoint));
            let address = address.trim_end_matches('/');
            let has_port = address.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
            let port = if has_port { String::new() } else { format!(":{CLIENT_PORT}") };
            self.endpoints.push(format!("{scheme}://{address}{port}"));
        }
    }

    pub fn uses_tls(&self) -> bool {
        self.endpoints.first().is_some_and(|endpoint| endpoint.starts_with("https://"))
    }

    pub(crate) fn check(&self, uses: &mut Uses) -> Result<(), SpecError> {
        within("endpoints", self.endpoints.len(), 1..=limits::ENDPOINTS_MAX)?;
        for endpoint in &self.endpoints {
            let parsed = url("endpoints", endpoint, &["https", "http"])?;
            let has_port = endpoint.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
            let is_address = has_port && &parsed[Position::BeforePath..] == "/";
            require("endpoints", is_address, "each must be HOST:PORT, without a path")?;
            let is_alike = (parsed.scheme() == "https") == self.uses_tls();
            require("endpoints", is_alike, "either all begin with https://, or none")?;
            uses.targets.push(parsed.into());
        }
        sized("ca", &self.ca, limits::CA_BYTES_MAX)?;
        require("ca", self.ca.is_empty() || self.uses_tls(), "applies only to endpoints with https://")?;
        require("ca", !self.ca.contains("PRIVATE KEY"), "holds a private key: give only the CA's certificate")?;
        require("ca", self.ca.is_empty() || self.ca.contains("BEGIN CERTIFICATE"), "holds no certificate in PEM")?;
        uses.secrets.extend([secret::REMOTE_ACCESS_KEY_ID, secret::REMOTE_SECRET_ACCESS_KEY]);
        Ok(())
    }
}

impl RemoteStream {
    /// Takes `HOST:PORT,HOST:PORT/STREAM`.
    pub(crate) fn parse(scheme: &str, text: &str) -> Result<RemoteStream, SpecError> {
        let no_stream = || SpecError::new("url", format!("names no stream: braid+{scheme}://HOST:PORT/STREAM"));
        let (endpoints, stream) =
            text.split_once('/').filter(|(_, stream)| !stream.is_empty()).ok_or_else(no_stream)?;
        let mut cluster = RemoteCluster::default();
        cluster.set_endpoints(&format!("{scheme}://{endpoints}"));
        Ok(RemoteStream { cluster: Some(cluster), stream: stream.to_owned(), ..RemoteStream::default() })
    }

    pub(crate) fn check(&self, uses: &mut Uses) -> Result<(), SpecError> {
        self.cluster.as_ref().ok_or_else(|| SpecError::new("endpoints", "are missing"))?.check(uses)?;
        stream_name("url", &self.stream)?;
        sized("origin", &self.origin, limits::ORIGIN_BYTES_MAX)?;
        require("origin", !self.origin.contains(char::is_control), "has a control character")?;
        if self.bytes_per_s > 0 {
            within("bytes_per_s", self.bytes_per_s, limits::BANDWIDTH_BYTES_PER_S_MIN..=u64::from(u32::MAX))?;
        }
        Ok(())
    }
}
