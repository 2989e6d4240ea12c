//! An HTTP endpoint by Firehose's contract, which also serves as a webhook.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

pub const TOKEN: &str = "planted-token";

pub struct Endpoint {
    pub address: SocketAddr,
    /// Whether it closes connections without a response.
    pub broken: AtomicBool,
    /// By request id, as a receiver deduplicates.
    accepted: Mutex<BTreeMap<String, Value>>,
}

impl Endpoint {
    pub fn start() -> Arc<Endpoint> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let endpoint = Arc::new(Endpoint { address, broken: false.into(), accepted: Mutex::default() });
        let shared = endpoint.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let endpoint = shared.clone();
                std::thread::spawn(move || endpoint.serve(&connection));
            }
        });
        endpoint
    }

    /// Sorted.
    pub fn records(&self) -> Vec<String> {
        let accepted = self.accepted.lock().unwrap();
        let records = accepted.values().filter_map(|request| request["records"].as_array()).flatten();
        let decoded = records.map(|record| BASE64_STANDARD.decode(record["data"].as_str().unwrap()).unwrap());
        let mut texts: Vec<String> = decoded.map(|data| String::from_utf8(data).unwrap()).collect();
        texts.sort();
        texts
    }

    fn serve(&self, mut connection: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(connection);
        let lines = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let head: Vec<String> = lines.map(|line| line.to_lowercase()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let request: Value = serde_json::from_reader(reader.take(length.unwrap_or(0)))?;
        if self.broken.load(Ordering::SeqCst) {
            return Ok(());
        }
        let mut response = json!({ "requestId": request["requestId"], "timestamp": 1 });
        let status = if head.iter().any(|line| line.ends_with(TOKEN)) {
            self.accepted.lock().unwrap().insert(request["requestId"].to_string(), request);
            "200 OK"
        } else {
            response["errorMessage"] = "who are you\x1b[2J".into();
            "403 Forbidden"
        };
        write!(connection, "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n{response}")
    }
}
