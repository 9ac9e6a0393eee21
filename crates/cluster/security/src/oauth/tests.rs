//! Reading the keys from a server.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const KEYS: &str = "200 OK\r\ncontent-length: 12\r\n\r\n{\"keys\":[7]}";

/// Whether one login is enough to get the keys from a server that gives these answers.
async fn has_keys(answers: &'static [&'static str]) -> bool {
    let env = Env::system();
    let mut server = env.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let keys_url = format!("http://{}/a", server.local_address().unwrap());
    tokio::spawn(async move {
        for answer in answers.iter().cycle() {
            let (mut stream, _) = server.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1000]).await.unwrap() > 0);
            stream
                .write_all(format!("HTTP/1.1 {answer}").as_bytes())
                .await
                .unwrap();
        }
    });

    let settings = OauthSettings {
        keys_url,
        ..OauthSettings::default()
    };
    let issuer = TokenIssuer::open(&env, &settings, false).await.unwrap();
    assert_eq!(
        issuer.check("e30.e30.").await,
        Err(TokenRejection::Signature)
    );
    !issuer.keys.load().is_empty()
}

#[tokio::test]
async fn the_first_login_gets_past_a_redirect_and_a_failure() {
    const MOVED: &str = "302 Found\r\nlocation: /b\r\n\r\n";
    assert!(has_keys(&[MOVED, MOVED, KEYS]).await);
    assert!(has_keys(&["503 Later\r\n\r\n", KEYS]).await);
    assert!(!has_keys(&[MOVED]).await);
}

#[test]
fn a_redirect_keeps_the_scheme() {
    let from: Uri = "https://a.example/realm/keys?x".parse().unwrap();
    for (location, expected) in [
        ("/k", Some("https://a.example/k")),
        (
            "k?u=http://b#c",
            Some("https://a.example/realm/k?u=http://b"),
        ),
        ("?y", Some("https://a.example/realm/keys?y")),
        ("//b.example/k", Some("https://b.example/k")),
        ("https://b.example:8443/k", Some("https://b.example:8443/k")),
        ("http://a.example/k", None),
        ("file:///k", None),
    ] {
        assert_eq!(
            resolve_redirect(&from, location)
                .map(|it| it.to_string())
                .as_deref(),
            expected
        );
    }
    assert_eq!(
        permitted_address(&"http://a.example/k".parse().unwrap(), false),
        None
    );
}
