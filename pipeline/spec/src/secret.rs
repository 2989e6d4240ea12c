//! The names of a resource's secrets. They travel beside its spec, and only workers get them back.

pub const S3_ACCESS_KEY_ID: &str = "s3_access_key_id";
pub const S3_SECRET_ACCESS_KEY: &str = "s3_secret_access_key";
/// Of a PostgreSQL or OpenSearch user.
pub const PASSWORD: &str = "password";
/// An HTTP endpoint's access key, or a webhook's bearer token.
pub const TOKEN: &str = "token";
/// OAuth's client credentials, for an Iceberg catalog.
pub const OAUTH_CLIENT_ID: &str = "oauth_client_id";
pub const OAUTH_CLIENT_SECRET: &str = "oauth_client_secret";
/// The key with which requests are signed by Standard Webhooks: `whsec_` and Base64.
pub const SIGNING_SECRET: &str = "signing_secret";
/// An access key of another cluster, or of Kinesis.
pub const REMOTE_ACCESS_KEY_ID: &str = "remote_access_key_id";
pub const REMOTE_SECRET_ACCESS_KEY: &str = "remote_secret_access_key";
