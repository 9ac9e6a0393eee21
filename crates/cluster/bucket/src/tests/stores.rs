//! How a bucket treats the answers of stores that differ from Amazon's, or that fail.

use std::convert::Infallible;

use env::JoinSet;
use http_body_util::Full;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use object_store::CredentialProvider;
use object_store::aws::AmazonS3ConfigKey as Key;

use super::*;
use crate::connections::ConnectionPool;
use crate::container::ContainerCredentials;

/// A server on loopback that gives the answers of a script in turn.
struct Server {
    env: Env,
    url: String,
    /// The method of each request, and whether it was conditional or had the token `secret`.
    requests: Arc<Mutex<Vec<String>>>,
    _serving: JoinSet<()>,
}

impl Server {
    async fn start(script: &[(u16, &str)]) -> Server {
        let env = Env {
            net: env::Net::system(),
            ..Sim::new(1).env()
        };
        let mut listener = env
            .net
            .listen("127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let url = format!("http://{}", listener.local_address().unwrap());
        let script = Arc::new(Vec::from_iter(
            script
                .iter()
                .map(|(status, body)| (*status, body.to_string())),
        ));
        let requests = Arc::new(Mutex::new(Vec::new()));

        let seen = requests.clone();
        let answer = service_fn(move |request: hyper::Request<_>| {
            let mut summary = request.method().to_string();
            summary.extend(request.headers().get("if-none-match").map(|_| " if new"));
            summary.extend(
                request
                    .headers()
                    .get("authorization")
                    .filter(|it| *it == "secret")
                    .map(|_| " with token"),
            );
            let mut seen = seen.lock();
            let (status, body) = script
                .get(seen.len())
                .cloned()
                .unwrap_or((403, String::new()));
            seen.push(summary);

            let response = Response::builder()
                .status(StatusCode::from_u16(status).unwrap())
                .header("etag", "1");
            std::future::ready(Ok::<_, Infallible>(
                response.body(Full::new(Bytes::from(body))).unwrap(),
            ))
        });
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let builder = hyper::server::conn::http1::Builder::new();
                connections.spawn(builder.serve_connection(TokioIo::new(stream), answer.clone()));
            }
        });
        Server {
            env,
            url,
            requests,
            _serving: serving,
        }
    }

    fn bucket(&self) -> Bucket {
        let config = BucketConfig {
            endpoint: Some(self.url.clone()),
            checksum: None,
            ..config("s3://store")
        };
        Bucket::open(&self.env, &config)
            .unwrap()
            .with_retry_timeout(Duration::from_secs(60))
    }

    fn requests(&self) -> String {
        self.requests.lock().join(", ")
    }
}

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code></Error>")
}

#[tokio::test]
async fn only_failures_that_can_pass_are_repeated() {
    for (status, code, is_repeated) in [
        (503, "SlowDown", true),
        (429, "", true),
        (400, "RequestTimeout", true),
        (400, "Throttling", true),
        (400, "IDPCommunicationError", true),
        (403, "AccessDenied", false),
        (400, "InvalidRequest", false),
        (301, "PermanentRedirect", false),
    ] {
        let server = Server::start(&[(status, &error(code)), (200, "a")]).await;
        assert_eq!(
            server.bucket().get("a", 9).await.is_ok(),
            is_repeated,
            "{status} {code}"
        );
    }
}

#[tokio::test]
async fn the_refusal_of_a_key_counts_by_its_code() {
    let refusal = |code| {
        let message = "is not authorized ".repeat(30);
        format!(
            "<DeleteResult><Error><Key>a</Key><Code>{code}</Code><Message>{message}</Message></Error></DeleteResult>"
        )
    };
    let server = Server::start(&[
        (200, &refusal("InternalError")),
        (200, &refusal("AccessDenied")),
    ])
    .await;
    assert_eq!(
        server.bucket().delete(&["a".to_owned()]).await,
        Err(BucketError::Failed("AccessDenied".to_owned()))
    );
    assert_eq!(server.requests(), "POST, POST");
}

#[tokio::test]
async fn a_store_without_delete_objects_deletes_one_by_one() {
    let server = Server::start(&[(501, &error("NotImplemented")), (204, ""), (204, "")]).await;
    server
        .bucket()
        .delete(&["a".to_owned(), "b".to_owned()])
        .await
        .unwrap();
    assert_eq!(server.requests(), "POST, DELETE, DELETE");
}

#[tokio::test]
async fn a_conflict_of_a_conditional_write_is_repeated() {
    let server = Server::start(&[
        (409, &error("ConditionalRequestConflict")),
        (200, ""),
        (200, "x"),
        (412, ""),
        (200, "x"),
    ])
    .await;
    assert_eq!(
        server.bucket().put_if_absent("a", "x".into()).await,
        Ok(true)
    );
    assert_eq!(
        server.bucket().put_if_absent("a", "y".into()).await,
        Ok(false)
    );
    assert_eq!(
        server.requests(),
        "PUT if new, PUT if new, GET, PUT if new, GET"
    );
}

#[tokio::test]
async fn a_store_without_conditional_writes_is_asked_before_a_write() {
    let server = Server::start(&[
        (501, &error("NotImplemented")),
        (404, ""),
        (200, ""),
        (200, "x"),
        (200, "x"),
        (200, "x"),
    ])
    .await;
    let bucket = server.bucket();
    assert_eq!(bucket.put_if_absent("a", "x".into()).await, Ok(true));
    assert_eq!(bucket.put_if_absent("a", "y".into()).await, Ok(false));
    assert_eq!(server.requests(), "PUT if new, GET, PUT, GET, GET, GET");
}

#[tokio::test]
async fn a_container_with_only_a_url_gets_its_own_credentials() {
    let url = (Key::ContainerCredentialsFullUri, "url".to_owned());
    let file = (Key::ContainerAuthorizationTokenFile, "file".to_owned());
    assert!(s3::container_url_without_token_file(std::slice::from_ref(&url)).is_some());
    assert!(s3::container_url_without_token_file(&[url, file]).is_none());

    let answer = |id, year| {
        format!(
            r#"{{"AccessKeyId":"{id}","SecretAccessKey":"s","Token":"t","Expiration":"{year}-01-01T00:00:00Z"}}"#
        )
    };
    let server = Server::start(&[
        (200, &answer("expired", 1971)),
        (200, &answer("fresh", 2999)),
    ])
    .await;
    let connections = ConnectionPool::new(&server.env, None).unwrap();
    let provider = ContainerCredentials::new(
        &server.env,
        &connections,
        server.url.clone(),
        Some("secret".to_owned()),
    );
    for expected in ["expired", "fresh", "fresh"] {
        assert_eq!(provider.get_credential().await.unwrap().key_id, expected);
    }
    assert_eq!(server.requests(), "GET with token, GET with token");
}
