//! A few connections, each lent for one transaction. The deliveries of a worker share those with the same URL and password.
//!
//! A connection returns only after its transaction has ended cleanly. Otherwise it is closed, which rolls back.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use braid_pipeline::secret;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Error, Row};

use super::config::Config;
use crate::context::Context;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

/// For all deliveries of a worker to one database. A server allows 100 by default.
const SHARED_CONNECTIONS_MAX: usize = 8;
/// For one of them, so that its table's locks don't hold up all others.
pub const CONNECTIONS_MAX: usize = 4;
/// The same for a delivery that writes in one transaction at a time. It prepares the next one meanwhile.
pub const SERIAL_CONNECTIONS_MAX: usize = 2;
/// Longer than the `statement_timeout` below, whose error says more.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(130);
const LONG_TIMEOUT: Duration = Duration::from_secs(3_600);
/// For logging in and for `BEGIN`, which wait for no lock.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// As in [`BEGIN`].
pub const LOCK_TIMEOUT: &str = "30s";

/// - Read committed: a position that is read after locking the shard must include the last holder's commit.
/// - Immediate constraints: at the commit, it is too late to reject a row.
/// - The idle timeout frees the locks of a frozen worker that has no successor.
/// - The runner advances after the commit, so the commit must be durable.
/// - Only a warning says that a commit's wait for a synchronous standby was cancelled.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET CONSTRAINTS ALL IMMEDIATE;
    SET LOCAL lock_timeout = '30s';
    SET LOCAL statement_timeout = '120s';
    SET LOCAL idle_in_transaction_session_timeout = '5min';
    SET LOCAL client_min_messages = warning;
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

pub const STANDBY_WAIT: &str = "a commit waits for a synchronous standby: see synchronous_standby_names";
/// A backend that waits for a standby outlives its connection. If each timeout led to a new one, they would fill the server.
const WAITING_BACKENDS: &str = "
    SELECT 1 FROM pg_stat_activity
    WHERE wait_event = 'SyncRep' AND query_start < now() - interval '60 seconds'
        AND starts_with(application_name, 'braid') AND datname = current_database() AND usename = session_user";

/// A worker's connections.
#[derive(Default)]
pub struct Pools(Mutex<BTreeMap<Login, Weak<Shared>>>);

/// A URL and a password.
type Login = (String, Option<String>);

struct Shared {
    config: Config,
    idle: Mutex<Vec<Connection>>,
    permits: Arc<Semaphore>,
}

/// One delivery's use of the connections.
pub struct Pool {
    shared: Arc<Shared>,
    permits: Arc<Semaphore>,
}

/// A connection in a transaction.
pub struct Session {
    connection: Connection,
    pool: Arc<Pool>,
    _permits: [OwnedSemaphorePermit; 2],
}

struct Connection {
    client: Client,
    driver: AbortHandle,
    standby_wait_cancelled: Arc<AtomicBool>,
}

impl Pool {
    /// Does no network I/O.
    pub fn open(context: &Context, url: &str, connections_max: usize) -> Result<Arc<Pool>, Stall> {
        let config = Config::new(&context.worker, url, &context.secrets)?;
        let mut pools = context.worker.pools.0.lock().expect("no holder panics");
        pools.retain(|_, shared| shared.strong_count() > 0);
        let entry = pools.entry((url.to_owned(), context.secrets.get(secret::PASSWORD).cloned())).or_default();
        let permits = Arc::new(Semaphore::new(SHARED_CONNECTIONS_MAX));
        let shared = entry.upgrade().unwrap_or_else(|| Arc::new(Shared { config, idle: Mutex::default(), permits }));
        *entry = Arc::downgrade(&shared);
        Ok(Arc::new(Pool { shared, permits: Arc::new(Semaphore::new(connections_max)) }))
    }

    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    pub async fn begin(self: &Arc<Pool>) -> Result<Session, Stall> {
        let own = self.permits.clone().acquire_owned().await.expect("never closed");
        let shared = self.shared.permits.clone().acquire_owned().await.expect("never closed");
        let idle = self.shared.idle.lock().expect("no holder panics").pop();
        let begin = async {
            // The server may have closed an idle connection. That is no reason to wait.
            if let Some(connection) = idle
                && connection.client.batch_execute(BEGIN).await.is_ok()
            {
                return Ok(Some(connection));
            }
            let connection = self.connect().await?;
            let waiting = connection.client.query_typed(WAITING_BACKENDS, &[]).await?;
            connection.client.batch_execute(BEGIN).await.map(|()| waiting.is_empty().then_some(connection))
        };
        let connection = self.call(BEGIN_TIMEOUT, begin).await?.ok_or_else(|| self.stall(STANDBY_WAIT))?;
        Ok(Session { connection, pool: self.clone(), _permits: [own, shared] })
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let (client, mut driver) = self.config().client.connect(self.config().tls.clone()).await?;
        let standby_wait_cancelled = Arc::<AtomicBool>::default();
        let cancelled = standby_wait_cancelled.clone();
        // The driver returns a notice before it passes on the rest of the response.
        let driver = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|context| driver.poll_message(context)).await {
                // The warning has no code of its own, and its text depends on the server's locale.
                if matches!(message, AsyncMessage::Notice(notice) if notice.file() == Some("syncrep.c")) {
                    cancelled.store(true, Ordering::SeqCst);
                }
            }
        });
        Ok(Connection { client, driver: driver.abort_handle(), standby_wait_cancelled })
    }

    fn stall(&self, reason: &str) -> Stall {
        Stall(format!("PostgreSQL at {}: {reason}", self.config().address))
    }

    async fn call<T>(&self, limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Stall> {
        let server = || format!("PostgreSQL at {}", self.config().address);
        let result = timeout(limit, call).await;
        let result = result.map_err(|_| Stall(format!("{} did not respond within {limit:?}", server())))?;
        result.map_err(|error| match error.as_db_error() {
            // Without the error's detail and context, which quote rows.
            Some(error) => self.stall(&excerpt(error.message())),
            None => Stall::caused_by(server(), &error),
        })
    }
}

impl Session {
    /// For use within [`Session::call`].
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Adds a timeout, and names the server in an error.
    pub async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Stall> {
        self.pool.call(RESPONSE_TIMEOUT, call).await
    }

    /// Like `execute`, for a statement whose time grows with the table.
    pub async fn execute_long(&self, statement: &str) -> Result<(), Stall> {
        self.call_long(self.client().batch_execute(statement)).await
    }

    /// Like `call`, for statements whose time grows with the table.
    pub async fn call_long<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Stall> {
        self.execute(&format!("SET LOCAL statement_timeout = {}", LONG_TIMEOUT.as_millis())).await?;
        self.pool.call(LONG_TIMEOUT, call).await
    }

    /// Names the server.
    pub fn stall(&self, reason: &str) -> Stall {
        self.pool.stall(reason)
    }

    pub async fn execute(&self, statements: &str) -> Result<(), Stall> {
        self.call(self.client().batch_execute(statements)).await
    }

    /// The parameters have the type `text`, which saves the round trip that asks for their types.
    pub async fn query(&self, statement: &str, parameters: &[&str]) -> Result<Vec<Row>, Stall> {
        let typed: Vec<_> = parameters.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
        self.call(self.client().query_typed(statement, &typed)).await
    }

    /// Runs statements that end with `COMMIT` or `ROLLBACK`.
    pub async fn end(self, statements: &str) -> Result<(), Stall> {
        self.execute(statements).await?;
        if self.connection.standby_wait_cancelled.load(Ordering::SeqCst) {
            return Err(self.stall("a commit's wait for a synchronous standby was cancelled"));
        }
        self.pool.shared.idle.lock().expect("no holder panics").push(self.connection);
        Ok(())
    }
}

impl Drop for Connection {
    /// By itself, the driver would keep the socket until a server that hangs has responded.
    fn drop(&mut self) {
        self.driver.abort();
    }
}
