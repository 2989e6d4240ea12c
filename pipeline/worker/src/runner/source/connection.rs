//! A connection that speaks PostgreSQL's simple query protocol and its replication protocol, which tokio-postgres lacks.
//!
//! Invariant: on every connection, a value has the same text, whatever the server's or the user's settings. Only `money`
//! follows `lc_monetary`, which decides what its stored number means.

use std::error::Error;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};

use super::pgoutput::{self, Cell};
use crate::egress::CONNECT_TIMEOUT;
use crate::sinks::postgres::Config;
use crate::stall::Stall;

/// Replaces a half-open connection. During replication, the worker asks for a reply every second.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const READ_BYTES: usize = 256 << 10;
/// A message's type and length.
const HEADER_BYTES: usize = 5;

const SETTINGS: [(&str, &str); 13] = [
    ("application_name", "braid source"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("IntervalStyle", "iso_8601"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    // Fail instead of leaving rows out.
    ("row_security", "off"),
    ("lock_timeout", "30s"),
    // Compiling the queries of the catalog would take much longer than running them.
    ("jit", "off"),
    // A throttled stream makes the worker pause for any time. A successor ends the sessions of a dead worker.
    // `wal_sender_timeout` stays on: without it, the server's shutdown would wait for a frozen worker for ever.
    ("statement_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("tcp_keepalives_idle", "30"),
];

type Failure = Box<dyn Error + Send + Sync>;

trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Socket for S {}

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Mode {
    Sql,
    /// Takes replication commands too.
    Replication,
}

pub struct Connection {
    socket: Box<dyn Socket>,
    received: BytesMut,
    /// When it began to wait for the next bytes.
    silent_since: Option<Instant>,
    pub silence_max: Duration,
    message_bytes_max: usize,
    address: String,
    /// The SQLSTATE of the error with which the server has ended the current query.
    error_code: Option<String>,
}

/// An error after which the connection can run further queries.
pub struct Refusal {
    /// Its SQLSTATE.
    code: String,
    pub stall: Stall,
}

impl Refusal {
    /// Whether it is a data exception, such as an invalid value or a character that UTF-8 lacks.
    pub fn is_about_data(&self) -> bool {
        self.code.starts_with("22")
    }

    pub fn is_lock_timeout(&self) -> bool {
        self.code == "55P03"
    }
}

impl Connection {
    pub async fn open(config: &Config, mode: Mode, message_bytes_max: usize) -> Result<Connection, Stall> {
        let open = async {
            let (socket, address) = (connect(config).await?, config.address.clone());
            let mut connection = Connection {
                socket,
                received: BytesMut::new(),
                silent_since: None,
                silence_max: SILENCE_MAX,
                message_bytes_max,
                address,
                error_code: None,
            };
            connection.log_in(&config.client, mode).await.map(|()| connection)
        };
        let opened = timeout(2 * CONNECT_TIMEOUT, open).await.unwrap_or_else(|_| Err("no response".into()));
        opened.map_err(|error| {
            error
                .downcast()
                .map_or_else(|other| Stall(format!("PostgreSQL at {}: {other}", config.address)), |stall| *stall)
        })
    }

    async fn log_in(&mut self, config: &tokio_postgres::Config, mode: Mode) -> Result<(), Failure> {
        let (user, mut request, mut scram) = (config.get_user().unwrap_or_default(), BytesMut::new(), None);
        let password = || config.get_password().ok_or("it asks for a password: give --password-file or --password-env");
        let names = [("user", user), ("database", config.get_dbname().unwrap_or_default())];
        let replication = (mode == Mode::Replication).then_some(("replication", "database"));
        frontend::startup_message(names.into_iter().chain(SETTINGS).chain(replication), &mut request)?;
        loop {
            self.send(&request.split()).await?;
            let (b'R', mut body) = self.next().await? else { continue };
            match (body.try_get_u32()?, &mut scram) {
                (0, None) => break,
                (3, None) => frontend::password_message(password()?, &mut request)?,
                (5, None) => {
                    let hash = md5_hash(user.as_bytes(), password()?, body.try_get_u32()?.to_be_bytes());
                    frontend::password_message(hash.as_bytes(), &mut request)?;
                }
                (10, None) => {
                    let scram = scram.insert(ScramSha256::new(password()?, ChannelBinding::unsupported()));
                    frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut request)?;
                }
                (11, Some(scram)) => {
                    scram.update(&body).and_then(|()| frontend::sasl_response(scram.message(), &mut request))?
                }
                (12, Some(exchange)) => scram = exchange.finish(&body).map(|()| None)?,
                _ => return Err("its authentication method is not supported: use scram-sha-256".into()),
            }
        }
        self.next_row().await?;
        Ok(())
    }

    /// The rows of all statements. NULL is empty.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, Stall> {
        self.start(sql).await?;
        let mut rows = Vec::new();
        while let Some(row) = self.next_row().await? {
            rows.push(pgoutput::data_row(&row)?.iter().map(Cell::text).collect());
        }
        Ok(rows)
    }

    /// Like `query`, but returns the server's error as a value.
    pub async fn try_query(&mut self, sql: &str) -> Result<Result<Vec<Vec<String>>, Refusal>, Stall> {
        let result = self.query(sql).await;
        self.recover(result).await
    }

    /// Like `next_row`, but returns the server's error as a value.
    pub async fn try_next_row(&mut self) -> Result<Result<Option<Bytes>, Refusal>, Stall> {
        let result = self.next_row().await;
        self.recover(result).await
    }

    /// After the server's error, reads up to the query's end. A fatal error has closed the connection instead.
    async fn recover<T>(&mut self, result: Result<T, Stall>) -> Result<Result<T, Refusal>, Stall> {
        match (result, self.error_code.take()) {
            (Err(stall), Some(code)) => match self.next_row().await {
                Ok(_) => Ok(Err(Refusal { code, stall })),
                Err(_) => Err(stall),
            },
            (result, _) => result.map(Ok),
        }
    }

    /// Reads each row into a struct, by the names of the columns.
    pub async fn select<T: DeserializeOwned>(&mut self, sql: &str) -> Result<Vec<T>, Stall> {
        self.parse_rows(&as_json(sql)).await
    }

    /// Prepares a `select` whose planning takes longer than its execution.
    pub async fn prepare(&mut self, name: &str, sql: &str) -> Result<(), Stall> {
        self.query(&format!("PREPARE {name} AS {}", as_json(sql))).await.map(drop)
    }

    pub async fn select_prepared<T: DeserializeOwned>(&mut self, name: &str, parameter: u32) -> Result<Vec<T>, Stall> {
        self.parse_rows(&format!("SET LOCAL plan_cache_mode = force_generic_plan; EXECUTE {name}({parameter})")).await
    }

    async fn parse_rows<T: DeserializeOwned>(&mut self, sql: &str) -> Result<Vec<T>, Stall> {
        let rows = self.query(sql).await?;
        rows.iter().map(|row| serde_json::from_str(&row.concat()).map_err(|error| self.stall(error))).collect()
    }

    /// Sends a query or a replication command. After an error, the connection is of no more use.
    pub async fn start(&mut self, sql: &str) -> Result<(), Stall> {
        let mut request = BytesMut::new();
        frontend::query(sql, &mut request).map_err(|error| self.stall(error))?;
        self.send(&request).await
    }

    /// `None` at the query's end.
    pub async fn next_row(&mut self) -> Result<Option<Bytes>, Stall> {
        loop {
            match self.next().await? {
                (b'D', row) => return Ok(Some(row)),
                (b'Z', _) => return Ok(None),
                _ => {}
            }
        }
    }

    /// The next message of the replication stream, if it has arrived.
    pub fn buffered_copy_data(&mut self) -> Result<Option<Bytes>, Stall> {
        loop {
            match self.buffered()? {
                Some((b'd', data)) => return Ok(Some(data)),
                Some((b'c' | b'C', _)) => return Err(self.stall("it has ended the replication")),
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// Sends START_REPLICATION, and confirms `lsn` without acknowledging a commit that waits for a synchronous standby.
    ///
    /// The server counts a connection as a standby only once it has caught up, and only while it has a flush position. So one
    /// write carries the command, the position and its withdrawal, and the server reads them all before it reads any WAL.
    pub async fn start_replication(&mut self, command: &str, lsn: u64) -> Result<(), Stall> {
        let mut request = BytesMut::new();
        frontend::query(command, &mut request).map_err(|error| self.stall(error))?;
        put_status(&mut request, lsn, lsn);
        put_status(&mut request, lsn, 0);
        self.send(&request).await
    }

    /// Reports positions, and asks for the server's. The server may remove the WAL before `flushed_lsn`. 0 means no position.
    pub async fn report(&mut self, written_lsn: u64, flushed_lsn: u64) -> Result<(), Stall> {
        let mut request = BytesMut::new();
        put_status(&mut request, written_lsn, flushed_lsn);
        self.send(&request).await
    }

    /// Waits for more bytes. Cancel-safe.
    pub async fn receive(&mut self) -> Result<(), Stall> {
        self.received.reserve(READ_BYTES);
        let deadline = *self.silent_since.get_or_insert_with(Instant::now) + self.silence_max;
        let read = timeout_at(deadline, self.socket.read_buf(&mut self.received)).await;
        self.silent_since = None;
        match read.map_err(|_| self.stall(format!("no response within {:?}", self.silence_max)))? {
            Ok(0) => Err(self.stall("it has closed the connection")),
            read => read.map(drop).map_err(|error| self.stall(error)),
        }
    }

    async fn next(&mut self) -> Result<(u8, Bytes), Stall> {
        loop {
            if let Some(message) = self.buffered()? {
                return Ok(message);
            }
            self.receive().await?;
        }
    }

    fn buffered(&mut self) -> Result<Option<(u8, Bytes)>, Stall> {
        let Some(&[kind, a, b, c, d]) = self.received.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let bytes = (u32::from_be_bytes([a, b, c, d]) as usize).saturating_sub(4);
        if bytes > self.message_bytes_max {
            return Err(self.stall(format!(
                "a row has {bytes} bytes, over a quarter of memory_bytes in the worker's configuration"
            )));
        }
        if self.received.len() < HEADER_BYTES + bytes {
            return Ok(None);
        }
        self.received.advance(HEADER_BYTES);
        let body = self.received.split_to(bytes).freeze();
        if kind != b'E' {
            return Ok(Some((kind, body)));
        }
        let code = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"C"));
        self.error_code = code.map(|code| String::from_utf8_lossy(code).into());
        // The message and the hint. The detail and the context may quote rows.
        let fields = body.split(|byte| *byte == 0).filter(|field| matches!(field.first(), Some(b'M' | b'H')));
        Err(self.stall(Vec::from_iter(fields.map(|field| String::from_utf8_lossy(&field[1..]))).join(". ")))
    }

    async fn send(&mut self, request: &[u8]) -> Result<(), Stall> {
        let write = async { self.socket.write_all(request).await.and(self.socket.flush().await) };
        timeout(SILENCE_MAX, write).await.unwrap_or_else(|late| Err(late.into())).map_err(|error| self.stall(error))
    }

    fn stall(&self, reason: impl std::fmt::Display) -> Stall {
        Stall(format!("PostgreSQL at {}: {reason}", self.address))
    }
}

/// Appends a standby status update that asks for a reply.
fn put_status(request: &mut BytesMut, written_lsn: u64, flushed_lsn: u64) {
    let mut status = vec![b'r'];
    status.put_u64(written_lsn);
    status.put_u64(flushed_lsn);
    status.put_u64(flushed_lsn); // applied
    status.put_i64(braid_env::time::wall_ms().cast_signed() * 1000 - pgoutput::EPOCH_US);
    status.put_u8(1);
    frontend::CopyData::new(&status[..]).expect("it is short").write(request);
}

async fn connect(config: &Config) -> Result<Box<dyn Socket>, Failure> {
    let (mut socket, mode, mut request) =
        (TcpStream::connect(&config.address).await?, config.client.get_ssl_mode(), BytesMut::new());
    socket.set_nodelay(true)?;
    if mode == SslMode::Disable {
        return Ok(Box::new(socket));
    }
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    match socket.read_u8().await? {
        b'S' => {
            let host = config.address.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
            let connector = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut config.tls.clone(), host)?;
            Ok(Box::new(connector.connect(socket).await?))
        }
        b'N' if mode == SslMode::Prefer => Ok(Box::new(socket)),
        b'N' => Err("it does not offer TLS".into()),
        _ => Err("this is no PostgreSQL server".into()),
    }
}

fn as_json(sql: &str) -> String {
    format!("SELECT to_json(result) FROM ({sql}) AS result")
}
