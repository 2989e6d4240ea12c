//! Against a real server. The tests share it, and each has its own user and schema.

mod access;
mod commits;
mod failover;
mod rows;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use braid_pipeline::{Postgres, secret};
use tokio_postgres::{Client, NoTls};

use super::open;
use crate::context::Context;
use crate::sinks::Sink;
use crate::sinks::conformance::Fixture;
use crate::sinks::test_servers::{Link, Server};
use crate::testing;

/// With its self-signed certificate for `localhost`.
static SERVER: LazyLock<(Server, String)> = LazyLock::new(|| {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, identity.cert.pem() + &identity.signing_key.serialize_pem()).unwrap();
    (Server::start(&["postgres", file.path().to_str().unwrap()]), identity.cert.pem())
});

/// A table `events`, which belongs to an ordinary user.
struct Database {
    user: String,
    client: Client,
    link: Link,
    context: Context,
    spec: Postgres,
}

impl Database {
    async fn new(columns: &str) -> Database {
        Database::on(&SERVER.0, columns).await
    }

    async fn on(server: &Server, columns: &str) -> Database {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let (number, port) = (COUNT.fetch_add(1, Ordering::Relaxed), server.port);
        let user = format!("user{number}");
        let admin = format!("postgres://braid:secret@127.0.0.1:{port}/postgres");
        let (client, driver) = tokio_postgres::connect(&admin, NoTls).await.unwrap();
        tokio::spawn(driver);
        let setup = format!(
            "CREATE USER {user} PASSWORD 'p@ss/é'; CREATE SCHEMA AUTHORIZATION {user};
             SET ROLE {user}; SET timezone = 'UTC'; CREATE TABLE events ({columns})"
        );
        client.batch_execute(&setup).await.unwrap();
        let link = Link::to(port).await;
        let url = format!("postgres://{user}@127.0.0.1:{}/postgres", link.port);
        let secrets = [(secret::PASSWORD.into(), "p@ss/é".into())].into();
        let context = Context { uid: format!("{number:016x}"), secrets, ..testing::context(testing::config()) };
        Database { user, client, link, context, spec: Postgres { url, table: "events".into(), ..Postgres::default() } }
    }

    async fn execute(&self, statements: &str) {
        self.client.batch_execute(statements).await.unwrap();
    }

    /// The query's one column, as text.
    async fn select(&self, query: &str) -> Vec<String> {
        let query = format!("SELECT coalesce(value::text, 'NULL') FROM ({query}) AS result (value)");
        self.client.query(&query, &[]).await.unwrap().iter().map(|row| row.get(0)).collect()
    }
}

impl Fixture for Database {
    const REJECTED: &'static str = r#"{"id":"x"}"#;

    fn sink(&self) -> Arc<dyn Sink> {
        open(&self.context, &self.spec, None).unwrap()
    }

    async fn ids(&self) -> Vec<u64> {
        self.select("SELECT id FROM events ORDER BY id").await.iter().map(|id| id.parse().unwrap()).collect()
    }

    async fn set_reachable(&mut self, reachable: bool) {
        self.link.set_up(reachable);
    }
}
