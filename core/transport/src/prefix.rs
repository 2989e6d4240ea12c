//! Shows tonic the length of a large message before its content.
//!
//! tonic copies a frame into its buffer, reads the message's length there, and reserves that much *more*. If the frame is large,
//! this copies it a second time, into a buffer of up to twice the message's size.
//!
//! Invariant: the body's bytes and their order stay the same.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};

/// What gRPC puts before a message: a flag for compression, and the length.
pub const PREFIX_BYTES: usize = 5;

/// Smaller frames are cheaper to copy than to split.
const FRAME_BYTES_MIN: usize = 4 << 10;

/// Splits each large frame of a body where a message's prefix would end. Large messages mostly begin with a frame.
pub struct PrefixFirst<B> {
    body: B,
    rest: Option<Bytes>,
}

impl<B> PrefixFirst<B> {
    pub fn new(body: B) -> PrefixFirst<B> {
        PrefixFirst { body, rest: None }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for PrefixFirst<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        let large = frame.as_mut().and_then(Frame::data_mut).filter(|data| data.len() >= FRAME_BYTES_MIN);
        self.rest = large.map(|data| data.split_off(PREFIX_BYTES));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test]
    async fn only_a_large_frame_is_split_and_the_body_ends_after_its_rest() {
        for lengths in [&[4_095][..], &[5, 4_091]] {
            let whole = Bytes::from_iter((0..=u8::MAX).cycle().take(lengths.iter().sum()));
            let (mut body, mut frames) = (PrefixFirst::new(Full::new(whole.clone())), Vec::new());
            while !body.is_end_stream() {
                frames.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
            }
            assert_eq!(Vec::from_iter(frames.iter().map(Bytes::len)), lengths);
            assert_eq!(frames.concat(), whole);
        }
    }
}
