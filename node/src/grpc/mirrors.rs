//! The calls of mirrors.

use braid_proto::v1;
use braid_stream::mirror::calls::{self, Reply, Request};
use serde::de::DeserializeOwned;

use super::streams::stream_name;
use crate::call::{Call, Error, Reason};
use crate::service::Service;

pub async fn read(service: &Service, call: &Call, message: v1::ReadMirrorRequest) -> Result<v1::MirrorResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    Ok(respond(&service.mirrors.read(call, &name, from_body(&message.body)?).await?))
}

pub async fn write(
    service: &Service,
    call: &Call,
    message: v1::WriteMirrorRequest,
) -> Result<v1::MirrorResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    service.mirrors.write(call, &name, from_body(&message.body)?).await?;
    Ok(respond(&Reply::Done))
}

pub async fn switch(
    service: &Service,
    call: &Call,
    message: v1::SwitchMirrorRequest,
) -> Result<v1::MirrorResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    service.mirrors.switch(call, &name, from_body(&message.body)?).await?;
    Ok(respond(&Reply::Done))
}

fn from_body<C: DeserializeOwned>(body: &[u8]) -> Result<Request<C>, Error> {
    calls::decode(body)
        .map_err(|error| Error::new(Reason::Unsupported, format!("this version can't read the call: {error}")))
}

fn respond(reply: &Reply) -> v1::MirrorResponse {
    v1::MirrorResponse { body: calls::encode(reply) }
}
