//! The least of an MQTT 3.1.1 client, so that the load takes little CPU time from the brokers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::authority::Credentials;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

const PAYLOAD_BYTES: usize = 100;
const PUBACK_BYTES: usize = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Copy, Clone, PartialEq)]
pub enum Session {
    Clean,
    Persistent,
    Resumed,
}

pub struct Device {
    pub name: String,
    stream: TlsStream<TcpStream>,
}

impl Device {
    /// Connects, and subscribes to its commands unless it resumes.
    pub async fn connect(
        address: &str,
        ca: &str,
        name: &str,
        credentials: &Credentials,
        session: Session,
    ) -> io::Result<Device> {
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
        let key = PrivateKeyDer::from_pem_slice(credentials.key.as_bytes()).expect("a key");
        let mut roots = RootCertStore::empty();
        roots.add(certificate(ca)).expect("a CA");
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|config| {
                config
                    .with_root_certificates(roots)
                    .with_client_auth_cert(vec![certificate(&credentials.certificate)], key)
            });
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let connector = TlsConnector::from(Arc::new(config.map_err(io::Error::other)?));
        let stream =
            within("the TLS handshake", connector.connect("localhost".try_into().expect("a name"), socket)).await?;
        let mut device = Device { name: name.to_owned(), stream };
        let flags = [if session == Session::Clean { 0x02 } else { 0 }];
        let connect = packet(0x10, &[b"\0\x04MQTT\x04", &flags, b"\x04\xb0", &text(name)]);
        device.call(connect, &[0x20, 2, (session == Session::Resumed).into(), 0]).await?;
        if session != Session::Resumed {
            device.subscribe(&format!("command/{name}/#")).await?;
        }
        Ok(device)
    }

    pub async fn subscribe(&mut self, filter: &str) -> io::Result<()> {
        self.call(packet(0x82, &[b"\0\x01", &text(filter), b"\x01"]), b"\x90\x03\0\x01\x01").await
    }

    /// Receives and acknowledges this many of its commands.
    pub async fn receive(mut self, count: usize) -> io::Result<Device> {
        let (topic, mut acks) = (text(&format!("command/{}", self.name)), Vec::new());
        let mut message = packet(0x32, &[&topic, &[0; 2 + PAYLOAD_BYTES]]);
        for _ in 0..count {
            within("a command", self.stream.read_exact(&mut message)).await?;
            let (head, id) = message.split_at(message.len() - PAYLOAD_BYTES - 2);
            if !head.ends_with(&topic) {
                return Err(io::Error::other(format!("{}: got {message:?}", self.name)));
            }
            acks.extend(packet(0x40, &[&id[..2]]));
        }
        self.stream.write_all(&acks).await?;
        self.stream.flush().await.map(|()| self)
    }

    async fn call(&mut self, request: Vec<u8>, expected: &[u8]) -> io::Result<()> {
        self.stream.write_all(&request).await?;
        self.stream.flush().await?;
        let mut response = vec![0; expected.len()];
        within(if expected[0] == 0x20 { "a CONNACK" } else { "a SUBACK" }, self.stream.read_exact(&mut response))
            .await?;
        if response == expected { Ok(()) } else { Err(io::Error::other(format!("{}: got {response:?}", self.name))) }
    }

    /// Keeps `window` messages with QoS 1 in flight, one for each topic. Returns when all are acknowledged, with their number.
    pub async fn publish(mut self, window: u64, mut topics: impl Iterator<Item = String>) -> io::Result<u64> {
        let payload = format!("{:<PAYLOAD_BYTES$}", r#"{"temp": 31}"#);
        let (mut sent, mut received_bytes, mut buffer) = (0, 0, [0; 512]);
        loop {
            let (acknowledged, mut packets) = ((received_bytes / PUBACK_BYTES) as u64, Vec::new());
            while sent < acknowledged + window
                && let Some(topic) = topics.next()
            {
                let id = (sent % 65_535 + 1) as u16;
                packets.extend(packet(0x32, &[&text(&topic), &id.to_be_bytes(), payload.as_bytes()]));
                sent += 1;
            }
            if sent == acknowledged {
                return Ok(sent);
            }
            self.stream.write_all(&packets).await?;
            self.stream.flush().await?;
            match within("a PUBACK", self.stream.read(&mut buffer)).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => received_bytes += bytes,
            }
        }
    }
}

async fn within<T>(what: &str, response: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(RESPONSE_TIMEOUT, response).await.map_err(|_| io::Error::other(format!("waited in vain for {what}")))?
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Up to 16 KiB.
fn packet(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let (low, high) = ((body.len() & 0x7f) as u8, (body.len() >> 7) as u8);
    [if high == 0 { vec![kind, low] } else { vec![kind, low | 0x80, high] }, body].concat()
}
