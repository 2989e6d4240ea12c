//! The calls of mirrors. They carry stored types, and are no part of the client's API: `braid-mirror` makes them.

use braid_proto::v1;
use braid_stream::mirror::calls::{self, ReadCall, Reply, Request, SwitchCall, WriteCall};

use crate::caller::Repeat;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

#[doc(hidden)]
impl Client {
    /// Cancel-safe.
    pub async fn read_mirror(&self, stream: &str, request: &Request<ReadCall>) -> Result<Reply, Error> {
        let request = v1::ReadMirrorRequest { stream_name: stream.to_owned(), body: calls::encode(request) };
        let call =
            self.caller.call(Repeat::Read, request, |mut node, request| async move { node.read_mirror(request).await });
        calls::decode(&call.await?.body).map_err(|error| {
            Error::new(ErrorKind::Internal, format!("the response to ReadMirror can't be read: {error}"))
        })
    }

    /// A repetition may be refused because the first attempt has succeeded. Not cancel-safe: the change may still be made.
    pub async fn write_mirror(&self, stream: &str, request: &Request<WriteCall>) -> Result<(), Error> {
        let request = v1::WriteMirrorRequest { stream_name: stream.to_owned(), body: calls::encode(request) };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.write_mirror(request).await });
        call.await.map(drop)
    }

    /// As [`Client::write_mirror`], it may refuse a repetition, and is not cancel-safe.
    pub async fn switch_mirror(&self, stream: &str, request: &Request<SwitchCall>) -> Result<(), Error> {
        let request = v1::SwitchMirrorRequest { stream_name: stream.to_owned(), body: calls::encode(request) };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.switch_mirror(request).await });
        call.await.map(drop)
    }
}
