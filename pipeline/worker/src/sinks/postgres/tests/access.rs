//! Credentials, privileges and TLS.

use braid_pipeline::secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Database, SERVER, open};
use crate::config::Config;
use crate::sinks::conformance::{Fixture, batch, deliver, expect_stall};
use crate::sinks::test_servers::listen;
use crate::testing;

/// Both the check and a batch report `reason`.
async fn expect_refusal(database: &Database, reason: &str) {
    let stall = database.sink().check().await.expect_err(reason);
    assert!(stall.0.contains(reason), "{stall:?} lacks {reason:?}");
    expect_stall(&*database.sink(), reason).await;
}

#[tokio::test]
async fn bad_credentials_lose_nothing() {
    let mut database = Database::new("id bigint").await;
    database.context.secrets.insert(secret::PASSWORD.into(), "wrong".into());
    expect_refusal(&database, "password authentication failed").await;
    database.context.secrets.clear();
    expect_refusal(&database, "password missing").await;
}

#[tokio::test]
async fn a_missing_permission_loses_nothing() {
    let database = Database::new("id bigint").await;
    for (privilege, reason) in [
        (&*format!("CREATE ON SCHEMA {}", database.user), "CREATE TABLE IF NOT EXISTS"),
        ("INSERT ON events", "permission denied for table events"),
        ("UPDATE ON braid_positions", "permission denied for table braid_positions"),
    ] {
        database.execute(&format!("REVOKE {privilege} FROM CURRENT_USER")).await;
        expect_refusal(&database, reason).await;
        database.execute(&format!("GRANT {privilege} TO CURRENT_USER")).await;
    }
    database.execute("REVOKE ALL ON events FROM CURRENT_USER; GRANT INSERT ON events TO CURRENT_USER").await;
    database.sink().check().await.unwrap();
    deliver(&*database.sink(), &batch(0..3, 2)).await;
    database.execute("GRANT SELECT ON events TO CURRENT_USER").await;
    assert_eq!(database.ids().await, [0, 1, 2]);
}

#[tokio::test]
async fn the_check_changes_nothing_and_names_what_is_wrong() {
    let mut database = Database::new("id bigint").await;
    database.sink().check().await.unwrap();
    assert_eq!(database.select("SELECT to_regclass('braid_positions')").await, ["NULL"]);
    database.execute("ALTER USER CURRENT_USER SET default_transaction_read_only = on").await;
    expect_refusal(&database, "read-only").await;
    database.spec.column = "record".into();
    expect_refusal(&database, r#"no writable column "record""#).await;
    database.spec.table = "absent".into();
    expect_refusal(&database, r#"CREATE TABLE "absent" ("record" jsonb)"#).await;
    assert!(
        open(&testing::context(Config::default()), &database.spec, None)
            .is_err_and(|stall| stall.0.contains("`hosts`"))
    );
}

#[tokio::test]
async fn each_sslmode_verifies_what_libpq_does() {
    let mut database = Database::new("id bigint").await;
    let (user, port) = (database.user.clone(), database.link.port);
    let url = |host: &str, port: u16, mode: &str| format!("postgres://{user}@{host}:{port}/postgres?sslmode={mode}");
    for (epoch, (mode, encrypted)) in (1..).zip([("disable", "false"), ("prefer", "true"), ("require", "true")]) {
        database.spec.url = url("127.0.0.1", port, mode);
        let _open = database.sink().prepare(&batch(0..1, epoch)).await.unwrap();
        let query = "SELECT ssl FROM pg_stat_ssl JOIN pg_locks USING (pid) WHERE relation = 'events'::regclass";
        assert_eq!(database.select(query).await, [encrypted], "{mode}");
    }

    database.spec.url = url("localhost", port, "verify-full");
    expect_refusal(&database, "UnknownIssuer").await;
    let ca = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca, &SERVER.1).unwrap();
    database.context.worker = testing::context(Config { ca_file: Some(ca.path().into()), ..testing::config() }).worker;
    database.sink().check().await.unwrap();
    database.spec.url = url("127.0.0.1", port, "verify-full");
    expect_refusal(&database, "not valid for name").await;

    let declines_tls =
        listen(|mut socket| async move { socket.read_u64().await.and(socket.write_u8(b'N').await) }).await;
    for mode in ["require", "verify-full"] {
        database.spec.url = url("127.0.0.1", declines_tls, mode);
        expect_refusal(&database, "does not support TLS").await;
    }
}
