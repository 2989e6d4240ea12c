//! A few connections, each lent for one transaction.
//!
//! A connection returns only after its transaction has ended cleanly. Otherwise it is closed, which rolls back.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use super::config::Config;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

/// For each delivery on each worker. A server allows 100 by default.
pub const CONNECTIONS_MAX: usize = 4;
/// Longer than the `statement_timeout` below, whose error says more.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(130);
/// For logging in and for `BEGIN`, which wait for no lock.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// - Read committed: a position that is read after locking the shard must include the last holder's commit.
/// - Immediate constraints: at the commit, it is too late to reject a row.
/// - The idle timeout frees the locks of a frozen worker that has no successor.
/// - The runner advances after the commit, so the commit must be durable.
const BEGIN: &str = "
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SET CONSTRAINTS ALL IMMEDIATE;
    SET LOCAL lock_timeout = '30s';
    SET LOCAL statement_timeout = '120s';
    SET LOCAL idle_in_transaction_session_timeout = '5min';
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

pub struct Pool {
    config: Config,
    idle: Mutex<Vec<Connection>>,
    permits: Arc<Semaphore>,
}

/// A connection in a transaction.
pub struct Session {
    connection: Connection,
    pool: Arc<Pool>,
    _permit: OwnedSemaphorePermit,
}

struct Connection {
    client: Client,
    driver: AbortHandle,
}

impl Pool {
    pub fn new(config: Config) -> Arc<Pool> {
        Arc::new(Pool { config, idle: Mutex::default(), permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)) })
    }

    pub async fn begin(self: &Arc<Pool>) -> Result<Session, Stall> {
        let permit = self.permits.clone().acquire_owned().await.expect("never closed");
        let idle = self.idle.lock().expect("no holder panics").pop();
        let begin = async {
            // The server may have closed an idle connection. That is no reason to wait.
            if let Some(connection) = idle
                && connection.client.batch_execute(BEGIN).await.is_ok()
            {
                return Ok(connection);
            }
            let (client, driver) = self.config.client.connect(self.config.tls.clone()).await?;
            let connection = Connection { client, driver: tokio::spawn(driver).abort_handle() };
            connection.client.batch_execute(BEGIN).await.map(|()| connection)
        };
        Ok(Session { connection: self.call(BEGIN_TIMEOUT, begin).await?, pool: self.clone(), _permit: permit })
    }

    async fn call<T>(&self, limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Stall> {
        let server = || format!("PostgreSQL at {}", self.config.address);
        let result = timeout(limit, call).await;
        let result = result.map_err(|_| Stall(format!("{} did not respond within {limit:?}", server())))?;
        result.map_err(|error| match error.as_db_error() {
            // Without the error's detail and context, which quote rows.
            Some(error) => Stall(format!("{}: {}", server(), excerpt(error.message()))),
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
        self.pool.idle.lock().expect("no holder panics").push(self.connection);
        Ok(())
    }
}

impl Drop for Connection {
    /// By itself, the driver would keep the socket until a server that hangs has responded.
    fn drop(&mut self) {
        self.driver.abort();
    }
}
