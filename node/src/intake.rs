//! Takes requests in before it is known who sends them: whole, and within one budget of bytes.
//!
//! Invariant: all requests that are arriving or being served hold at most their part of the node's memory, and a request
//! gets its place only once it is here. So neither large bodies nor slow senders keep others out.

use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::memory::{Held, Part};
use crate::metrics::NodeMetrics;

/// Shorter frames are copied together.
const COPIED: usize = 4 << 10;

/// What both APIs take requests in with. Cheap to clone.
#[derive(Clone)]
pub struct Intake {
    /// One permit for each request being served.
    places: Arc<Semaphore>,
    /// For their bodies.
    room: Part,
    metrics: Arc<NodeMetrics>,
}

/// A whole body. Its bytes count until this is dropped.
pub struct Received {
    frames: Vec<Bytes>,
    _room: Held,
}

/// Why a body was not taken in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is longer than this many bytes.
    TooLong(usize),
    /// The node holds as many bytes of requests as it may.
    NoRoom,
    /// It ended before its end.
    Broken,
    /// It says that it is compressed with gzip, and is not.
    NotGzip,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::TooLong(most) => write!(f, "the request is too large: it has more than {most} bytes"),
            Refusal::NoRoom => {
                f.write_str("the node holds as many bytes of requests as it may (max_request_bytes); try again")
            }
            Refusal::Broken => f.write_str("the request ended before its end"),
            Refusal::NotGzip => f.write_str("the request is not valid gzip"),
        }
    }
}

impl Intake {
    /// Serves at most `places` requests at once, whose bodies share `room`.
    pub fn new(places: usize, room: Part, metrics: Arc<NodeMetrics>) -> Intake {
        Intake { places: Arc::new(Semaphore::new(places.min(Semaphore::MAX_PERMITS))), room, metrics }
    }

    /// Reads a body to its end. The caller limits the time.
    pub async fn receive<B>(&self, mut body: B, bytes_max: usize) -> Result<Received, Refusal>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        let (mut frames, mut small, mut len) = (Vec::new(), BytesMut::new(), 0);
        let mut room = self.no_room_yet();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|_| Refusal::Broken)?.into_data() else { continue };
            len += data.len();
            self.make_room(&mut room, len, bytes_max)?;
            // A frame of a few bytes would cost many times its length.
            if data.len() < COPIED {
                small.extend_from_slice(&data);
            } else {
                frames.extend((!small.is_empty()).then(|| small.split().freeze()));
                frames.push(data);
            }
        }
        frames.extend((!small.is_empty()).then(|| small.freeze()));
        Ok(Received { frames, _room: room })
    }

    /// The room of a body that has no bytes yet.
    pub fn no_room_yet(&self) -> Held {
        self.room.hold_nothing()
    }

    /// Lets `room` hold a body that has grown to `len` bytes.
    pub fn make_room(&self, room: &mut Held, len: usize, bytes_max: usize) -> Result<(), Refusal> {
        if len > bytes_max {
            return Err(Refusal::TooLong(bytes_max));
        }
        if !room.grow_to(len as u64) {
            self.metrics.requests.shed.increment(1);
            return Err(Refusal::NoRoom);
        }
        Ok(())
    }

    #[cfg(test)]
    pub fn is_full(&self) -> bool {
        self.places.available_permits() == 0
    }

    /// A place among the requests being served; `None` if there is none free.
    pub fn place(&self) -> Option<OwnedSemaphorePermit> {
        let place = self.places.clone().try_acquire_owned().ok();
        if place.is_none() {
            self.metrics.requests.shed.increment(1);
        }
        place
    }
}

impl Received {
    /// A body that `room` holds.
    pub fn whole(bytes: Bytes, room: Held) -> Received {
        Received { frames: vec![bytes], _room: room }
    }

    /// All bytes in one piece.
    pub fn bytes(&self) -> Bytes {
        match &self.frames[..] {
            [] => Bytes::new(),
            [whole] => whole.clone(),
            frames => frames.concat().into(),
        }
    }

    /// The body again, for a service that reads it itself.
    pub fn body(&self) -> impl Body<Data = Bytes, Error = std::convert::Infallible> + Send + Unpin + 'static {
        let frames = self.frames.clone().into_iter().map(|frame| Ok(Frame::data(frame)));
        StreamBody::new(futures_util::stream::iter(frames))
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::ids::NodeId;
    use futures_util::stream;

    use super::*;

    fn body(frames: &[usize]) -> impl Body<Data = Bytes> + Unpin {
        let frames: Vec<_> = frames.iter().map(|len| Ok::<_, &str>(Frame::data(vec![7; *len].into()))).collect();
        StreamBody::new(stream::iter(frames))
    }

    #[tokio::test]
    async fn bytes_count_until_the_request_is_dropped() {
        let intake = Intake::new(1, Part::new(10_040), NodeMetrics::new(NodeId(1)));
        let held = || intake.room.held();
        let first = intake.receive(body(&[10, 10, 5_000]), 9_000).await.unwrap();
        assert_eq!((first.bytes().len(), held()), (5_020, 5_020));
        assert_eq!(intake.receive(body(&[5_000, 1_000]), 9_000).await.err(), Some(Refusal::NoRoom));
        assert_eq!(held(), 5_020, "what was refused holds nothing");
        let again = intake.receive(first.body(), 9_000).await;
        assert_eq!(again.unwrap().bytes().len(), 5_020);
        drop(first);
        assert_eq!(intake.receive(body(&[5_000, 5_000]), 9_000).await.err(), Some(Refusal::TooLong(9_000)));
        assert_eq!((held(), intake.receive(body(&[]), 0).await.unwrap().bytes().len()), (0, 0));
    }

    #[tokio::test]
    async fn there_is_one_place_for_each_request_being_served() {
        let intake = Intake::new(1, Part::new(0), NodeMetrics::new(NodeId(1)));
        let place = intake.place();
        assert!(place.is_some() && intake.place().is_none());
        drop(place);
        assert!(intake.place().is_some());
    }
}
