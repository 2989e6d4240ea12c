//! Servers on loopback for the sinks' tests: real ones, a scripted HTTP endpoint, and a link that can be cut.

use std::convert::Infallible;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// From `scripts/pipeline-server`. It stops when its input closes, so a static one ends with the test program.
pub struct Server {
    pub port: u16,
    script: Child,
}

impl Server {
    pub fn start(arguments: &[&str]) -> Server {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/pipeline-server"));
        let mut script = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(script.stdout.as_mut().unwrap()).lines().next().expect("the server did not start");
        Server { port: line.unwrap().parse().unwrap(), script }
    }

    /// Waits until the script has carried it out.
    pub fn command(&mut self, command: &str) {
        writeln!(self.script.stdin.as_mut().unwrap(), "{command}").unwrap();
        BufReader::new(self.script.stdout.as_mut().unwrap()).lines().next().expect("the server runs").unwrap();
    }
}

/// Forwards TCP connections to a port.
pub struct Link {
    pub port: u16,
    up: watch::Sender<bool>,
}

impl Link {
    pub async fn to(target: u16) -> Link {
        let (up, state) = watch::channel(true);
        let port = listen(move |mut client| {
            let mut state = state.clone();
            async move {
                let mut server = TcpStream::connect(("127.0.0.1", target)).await.unwrap();
                server.set_nodelay(true).unwrap();
                if *state.borrow_and_update() {
                    tokio::select! {
                        biased;
                        _ = state.changed() => {}
                        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                    }
                }
            }
        });
        Link { port: port.await, up }
    }

    /// Breaks all open connections, and new ones while the link is down.
    pub fn set_up(&self, up: bool) {
        self.up.send_replace(up);
    }
}

/// An HTTP server that remembers its requests.
pub struct Endpoint {
    pub port: u16,
    requests: watch::Receiver<Vec<Request<Bytes>>>,
}

impl Endpoint {
    /// A request for which `respond` returns `None` hangs.
    pub async fn start(respond: impl FnMut(&Request<Bytes>) -> Option<Response<String>> + Send + 'static) -> Endpoint {
        let (log, requests) = watch::channel(Vec::new());
        let respond = Arc::new(Mutex::new(respond));
        let service = service_fn(move |request: Request<Incoming>| {
            let (log, respond) = (log.clone(), respond.clone());
            async move {
                let (head, body) = request.into_parts();
                let request = Request::from_parts(head, body.collect().await.unwrap().to_bytes());
                let response = respond.lock().unwrap()(&request);
                log.send_modify(|log| log.push(request));
                let Some(response) = response else { return std::future::pending().await };
                Ok::<_, Infallible>(response.map(Full::<Bytes>::from))
            }
        });
        let port = listen(move |socket| http1::Builder::new().serve_connection(TokioIo::new(socket), service.clone()));
        Endpoint { port: port.await, requests }
    }

    pub fn requests(&self) -> Vec<Request<Bytes>> {
        self.requests.borrow().clone()
    }

    pub async fn wait_for_requests(&self, count: usize) {
        self.requests.clone().wait_for(|requests| requests.len() >= count).await.unwrap();
    }
}

pub fn json_response(status: u16, body: impl ToString) -> Response<String> {
    Response::builder().status(status).header("content-type", "application/json").body(body.to_string()).unwrap()
}

/// Serves connections until the test's runtime ends. Returns the port.
pub async fn listen<F: Future<Output: Send> + Send + 'static>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.set_nodelay(true).unwrap();
            tokio::spawn(serve(socket));
        }
    });
    port
}
