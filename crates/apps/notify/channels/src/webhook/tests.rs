//! Signatures, and the verdicts on a receiver's answers.

use std::sync::Arc;

use super::*;
use crate::Channel;
use crate::mock::{self, CLOSE, HANG, SECRET, http_response, notice, test_env};

const OTHER_SECRET: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

fn hook(env: &Env, url: &str, more: &str) -> Arc<Channel> {
    mock::channel(
        env,
        &format!(
            "kind = 'webhook'\nurl = '{url}'\nsecrets = ['{SECRET}', '{OTHER_SECRET}']\n{more}"
        ),
    )
}

#[test]
fn the_signature_is_that_of_the_published_vector() {
    let signature = sign(
        &[parse_secret(SECRET).unwrap()],
        "msg_p5jXN8AQM9LWM0D4loKWxJek",
        "1614265330",
        r#"{"test": 2432232314}"#,
    );
    assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
}

#[test]
fn retry_after_can_be_a_date() {
    let date = "Thu, 25 Feb 2021 15:03:10 GMT";
    assert_eq!(
        parse_retry_after(date, 1_614_265_330_000),
        Some(Duration::from_secs(60))
    );
    assert_eq!(parse_retry_after(date, 1_714_265_330_000), None);
}

#[tokio::test]
async fn a_request_has_the_notice_and_a_signature_for_each_secret() {
    let env = test_env();
    let (address, requests) = mock::start_http_server(
        vec![http_response("200 OK", "")],
        Some(mock::tls_acceptor(&env)),
    )
    .await;
    let hook = hook(
        &env,
        &format!("https://{address}?key=1"),
        "ca_file = 'ca.pem'",
    );
    let outcome = tokio::spawn(async move { hook.attempt(&notice()).await })
        .await
        .unwrap();
    assert_eq!(outcome, AttemptOutcome::new(Verdict::Delivered, "HTTP 200"));

    let request = requests.lock()[0].clone();
    let id = request.header("webhook-id");
    let timestamp = request.header("webhook-timestamp");
    assert_eq!(
        (request.target(), id),
        ("/?key=1", "msg_0123456789abcdef01234567")
    );
    assert!((env.clock.wall_ms() / 1_000).abs_diff(timestamp.parse().unwrap()) < 60);

    let signatures = [SECRET, OTHER_SECRET]
        .map(|it| sign(&[parse_secret(it).unwrap()], id, timestamp, &request.body));
    assert_eq!(request.header("webhook-signature"), signatures.join(" "));

    let expected = json!({"type": "notify.message", "timestamp": "2021-02-25T15:02:10Z", "data": {
        "id": notice().id, "app": "school", "user": "ada", "template": "reminder", "version": 2, "item": null,
        "title": notice().title, "text": notice().text, "data": {"thing1": "Algebra"}, "page": "/courses/algebra"}});
    assert_eq!(
        serde_json::from_str::<Value>(&request.body).unwrap(),
        expected
    );
}

#[tokio::test]
async fn a_server_of_another_authority_gets_no_request() {
    let env = test_env();
    let (address, requests) = mock::start_http_server(
        vec![http_response("200 OK", "")],
        Some(mock::tls_acceptor(&test_env())),
    )
    .await;
    mock::tls_acceptor(&env);
    let outcome = hook(&env, &format!("https://{address}"), "ca_file = 'ca.pem'")
        .attempt(&notice())
        .await;
    assert!(outcome.result.contains("certificate"), "{outcome:?}");
    assert_eq!(
        (outcome.verdict, requests.lock().len()),
        (Verdict::RETRY, 0)
    );
}

#[tokio::test]
async fn the_status_decides() {
    let after = |seconds| Verdict::Retry {
        not_before: Some(Duration::from_secs(seconds)),
    };
    for (reply, expected) in [
        (http_response("204 No Content", ""), Verdict::Delivered),
        (
            http_response("200 OK", &"x".repeat(1 << 20)),
            Verdict::Delivered,
        ),
        (
            "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n".to_owned(),
            Verdict::Delivered,
        ),
        (
            http_response("307 Elsewhere\r\nlocation: /other", ""),
            Verdict::RETRY,
        ),
        (http_response("404 Not Found", ""), Verdict::RETRY),
        (http_response("410 Gone", ""), Verdict::Failed),
        (http_response("429 Slow\r\nretry-after: 7", ""), after(7)),
        (
            http_response("503 Down\r\nretry-after: 99999999999999999999999", ""),
            after(86_400),
        ),
        (
            http_response("503 Down\r\nretry-after: soon", ""),
            Verdict::RETRY,
        ),
        (CLOSE.to_owned(), Verdict::RETRY),
        (HANG.to_owned(), Verdict::RETRY),
    ] {
        let (address, requests) =
            mock::start_http_server(vec![reply, http_response("200 OK", "")], None).await;
        let outcome = hook(&test_env(), &format!("http://{address}"), "timeout = '2s'")
            .attempt(&notice())
            .await;
        assert_eq!(
            (outcome.verdict, requests.lock().len()),
            (expected, 1),
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn a_connection_is_reused_and_replaced_when_it_fails() {
    let script = vec![
        http_response("200 OK", "thanks"),
        CLOSE.to_owned(),
        http_response("200 OK", ""),
    ];
    let (address, requests) = mock::start_http_server(script, None).await;
    let hook = hook(&test_env(), &format!("http://{address}"), "");
    for _ in 0..2 {
        assert_eq!(hook.attempt(&notice()).await.verdict, Verdict::Delivered);
    }
    assert_eq!(
        requests
            .lock()
            .iter()
            .map(|it| it.connection)
            .collect::<Vec<_>>(),
        [0, 0, 1]
    );
}
