//! The three object stores, and the requests of the one for S3.

#![allow(clippy::disallowed_methods)] // real files, sockets and processes

mod conformance;
mod requests;

use braid_s3::{Address, Credentials, Options};

fn address<'a>(bucket_and_path: &'a str, endpoint: &'a str) -> Address<'a> {
    Address { bucket_and_path, endpoint, allows_endpoint_path: false, region: "us-east-1", setting_prefix: "--s3-" }
}

/// The options with SeaweedFS's key.
fn options() -> Options {
    Options::new(Credentials::Key { id: "braid".into(), secret: "secret".into() })
}
