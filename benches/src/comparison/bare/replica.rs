//! Where bytes become durable: on this process's disk, in another process, or in a majority of those.
//!
//! Between processes, a request is a length and that many bytes, and its response is one byte.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{Instant, timeout_at};

use crate::comparison::disk::Segments;
use crate::comparison::retry::retry;

/// The appends that wait for a replica. So the slowest one can't fall far behind.
const QUEUE: usize = 8;

/// As for Braid's spare follower.
const SPARE_DELAY: Duration = Duration::from_millis(20);
const SMALL_BYTES: usize = 256 << 10;

/// Bytes, and where to report that they are durable.
type Append = (Bytes, UnboundedSender<()>);

#[derive(Clone)]
pub struct Replica(mpsc::Sender<Append>);

impl Replica {
    /// All appends that wait share one write.
    pub fn local(prefix: PathBuf) -> Replica {
        let (queue, mut appends) = mpsc::channel::<Append>(QUEUE);
        tokio::spawn(async move {
            let (mut segments, mut batch) = (Segments::new(prefix), Vec::new());
            while appends.recv_many(&mut batch, QUEUE).await > 0 {
                segments.append(batch.iter().map(|(bytes, _)| bytes.clone()).collect()).await;
                batch.drain(..).for_each(|(_, durable)| _ = durable.send(()));
            }
        });
        Replica(queue)
    }

    pub async fn remote(address: &str) -> Replica {
        let (mut responses, mut requests) = connect(address).await.into_split();
        let (queue, mut appends) = mpsc::channel::<Append>(QUEUE);
        let (sent, mut in_flight) = mpsc::channel::<UnboundedSender<()>>(QUEUE);
        tokio::spawn(async move {
            while let Some((bytes, durable)) = appends.recv().await {
                let length = (bytes.len() as u32).to_be_bytes();
                requests.write_all_buf(&mut Buf::chain(&length[..], bytes)).await.ok()?;
                sent.send(durable).await.ok()?;
            }
            Some(())
        });
        tokio::spawn(async move {
            while responses.read_u8().await.is_ok() {
                _ = in_flight.recv().await?.send(());
            }
            Some(())
        });
        Replica(queue)
    }

    /// Joins small appends, and does not report them: the other two replicas are their quorum.
    pub fn spare(self) -> Replica {
        let (queue, mut appends) = mpsc::channel::<Append>(QUEUE);
        tokio::spawn(async move {
            while let Some(first) = appends.recv().await {
                if first.0.len() >= SMALL_BYTES {
                    self.0.send(first).await.ok()?;
                    continue;
                }
                let (mut parts, due) = (vec![first.0], Instant::now() + SPARE_DELAY);
                while parts.iter().map(Bytes::len).sum::<usize>() < 2 * SMALL_BYTES
                    && let Ok(Some((bytes, _))) = timeout_at(due, appends.recv()).await
                {
                    parts.push(bytes);
                }
                self.0.send((parts.concat().into(), mpsc::unbounded_channel().0)).await.ok()?;
            }
            Some(())
        });
        Replica(queue)
    }
}

/// An append that is on its way to some replicas.
pub struct Quorum {
    reports: UnboundedReceiver<()>,
    majority: usize,
}

impl Quorum {
    pub async fn append(replicas: &[Replica], bytes: Bytes) -> Quorum {
        let (durable, reports) = mpsc::unbounded_channel();
        for replica in replicas {
            _ = replica.0.send((bytes.clone(), durable.clone())).await; // one that has failed never reports
        }
        Quorum { reports, majority: replicas.len() / 2 + 1 }
    }

    /// `None` if too many replicas have failed.
    pub async fn durable(mut self) -> Option<()> {
        for _ in 0..self.majority {
            self.reports.recv().await?;
        }
        Some(())
    }
}

/// The other end of [`Replica::remote`].
pub async fn serve(stream: TcpStream, replicas: Vec<Replica>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (requests, mut responses) = stream.into_split();
    let (sent, mut in_flight) = mpsc::unbounded_channel::<Quorum>();
    tokio::spawn(async move {
        while let Some(append) = in_flight.recv().await {
            append.durable().await?;
            responses.write_u8(0).await.ok()?;
        }
        Some(())
    });
    let mut requests = BufReader::new(requests);
    loop {
        let length = requests.read_u32().await? as usize;
        let mut bytes = Vec::with_capacity(length).limit(length);
        while bytes.has_remaining_mut() {
            if requests.read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        sent.send(Quorum::append(&replicas, bytes.into_inner().into()).await).map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
}

/// Waits until the server listens.
pub async fn connect(address: &str) -> TcpStream {
    let stream = retry(&format!("connect to {address}"), || TcpStream::connect(address)).await;
    stream.set_nodelay(true).expect("a TCP connection");
    stream
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn an_append_is_acknowledged_only_once_a_majority_has_it_in_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let remote = Replica::remote(&listener.local_addr().unwrap().to_string()).await;
        tokio::spawn(serve(listener.accept().await.unwrap().0, vec![Replica::local(dir.path().join("follower"))]));
        let (local, failed) = (Replica::local(dir.path().join("leader")), Replica(mpsc::channel(1).0));

        let append = Quorum::append(&[local.clone(), remote, failed.clone()], "record".into()).await;
        assert_eq!(append.durable().await, Some(()));
        for file in ["leader.1", "follower.1"] {
            assert_eq!(&std::fs::read(dir.path().join(file)).unwrap()[..7], b"record\0");
        }
        assert_eq!(Quorum::append(&[local, failed.clone(), failed], "lost".into()).await.durable().await, None);
    }
}
