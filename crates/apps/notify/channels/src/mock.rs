//! For tests: a machine with a simulated disk, a notice, and servers on loopback that follow a
//! script.

use std::path::Path;
use std::sync::Arc;

use env::Env;
use env::net::Listener;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use security::CertificateAuthority;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream};
use tokio_rustls::TlsAcceptor;

use crate::channel::Channel;
use crate::file::Channels;
use crate::notice::Notice;

/// The secret of the test vector of Standard Webhooks.
pub(crate) const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// In a script: closes the connection instead of answering.
pub(crate) const CLOSE: &str = "close";

/// In a script: never answers.
pub(crate) const HANG: &str = "hang";

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub(crate) fn test_env() -> Env {
    Env {
        disk: Arc::new(env::sim::SimDisk::new()),
        ..Env::system()
    }
}

pub(crate) fn load(env: &Env, text: &str) -> Result<Channels, String> {
    let path = Path::new("/channels.toml");
    env.disk.replace(path, text.as_bytes()).unwrap();
    Channels::load(env, path)
}

pub(crate) fn channel(env: &Env, keys: &str) -> Arc<Channel> {
    load(env, &format!("[c]\napps = ['*']\n{keys}"))
        .unwrap()
        .get("c")
        .unwrap()
        .clone()
}

/// A sample notice for tests.
pub(crate) fn notice() -> Notice {
    Notice {
        id: "0123456789abcdef01234567".to_owned(),
        app: "school".to_owned(),
        user: "ada".to_owned(),
        template: "reminder".to_owned(),
        version: 2,
        title: "Your course begins".to_owned(),
        text: "Course: Algebra\n.\nRoom: 7".to_owned(),
        data: vec![("thing1".to_owned(), "Algebra".to_owned())],
        page: Some("/courses/algebra".to_owned()),
        sent_ms: 1_614_265_330_000,
        email: Some("ada@school.example".to_owned()),
        wechat_id: Some("T1".to_owned()),
        unsubscribe_token: "t0ken".to_owned(),
        ..Notice::default()
    }
}

/// The server's side of TLS for 127.0.0.1. Its new authority goes into `/ca.pem`.
pub(crate) fn tls_acceptor(env: &Env) -> TlsAcceptor {
    let authority = CertificateAuthority::create(env).unwrap();
    env.disk
        .replace(Path::new("/ca.pem"), authority.certificate_pem().as_bytes())
        .unwrap();
    let pem = authority
        .issue_for_node(env, &["127.0.0.1".to_owned()])
        .unwrap();
    let chain = CertificateDer::pem_slice_iter(pem.expose())
        .map(Result::unwrap)
        .collect();
    let key = PrivateKeyDer::from_pem_slice(pem.expose()).unwrap();
    #[expect(deprecated, reason = "ring is the only provider in the build")]
    let config = rustls::ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(chain, key);
    Arc::new(config.unwrap()).into()
}

pub(crate) async fn listen() -> (Listener, String) {
    let listener = Env::system()
        .net
        .listen(([127, 0, 0, 1], 0).into())
        .await
        .unwrap();
    let address = listener.local_address().unwrap().to_string();
    (listener, address)
}

#[derive(Clone)]
pub(crate) struct Request {
    /// Counts from 0.
    pub(crate) connection: usize,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Request {
    pub(crate) fn target(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.head
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .unwrap()
    }
}

/// An HTTP response. `status` may have header lines after it.
pub(crate) fn http_response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Starts an HTTP server for tests that sends the responses in `script` in order. Returns its
/// address and the requests that it receives. It stops listening once it has read the last request.
pub(crate) async fn start_http_server(
    script: Vec<String>,
    tls: Option<TlsAcceptor>,
) -> (String, Arc<Mutex<Vec<Request>>>) {
    let (mut listener, address) = listen().await;
    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = requests.clone();
    let script = Arc::new(script);
    let (stop_sender, mut stop_receiver) = tokio::sync::mpsc::unbounded_channel();
    env::spawn(async move {
        for connection in 0.. {
            let stream = tokio::select! {
                accepted = listener.accept() => accepted.unwrap().0,
                _ = stop_receiver.recv() => return,
            };
            let received = received.clone();
            let script = script.clone();
            let tls = tls.clone();
            let stop_sender = stop_sender.clone();
            env::spawn(async move {
                let mut stream = BufStream::<Box<dyn Io>>::new(match tls {
                    Some(tls) => Box::new(tls.accept(stream).await.ok()?),
                    None => Box::new(stream),
                });
                loop {
                    let mut request = Request {
                        connection,
                        head: String::new(),
                        body: String::new(),
                    };
                    while !request.head.ends_with("\r\n\r\n") {
                        stream
                            .read_line(&mut request.head)
                            .await
                            .ok()
                            .filter(|read| *read > 0)?;
                    }

                    let len = request.header("content-length").parse().unwrap();
                    (&mut stream)
                        .take(len)
                        .read_to_string(&mut request.body)
                        .await
                        .ok()?;
                    received.lock().push(request);
                    let count = received.lock().len();
                    if count == script.len() {
                        _ = stop_sender.send(());
                    }

                    match script.get(count - 1)?.as_str() {
                        CLOSE => return Some(()),
                        HANG => std::future::pending().await,
                        response => stream.write_all(response.as_bytes()).await.ok()?,
                    }
                    stream.flush().await.ok()?;
                }
            });
        }
    });
    (address, requests)
}
