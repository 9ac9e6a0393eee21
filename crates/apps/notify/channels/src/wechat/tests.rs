//! Tokens and verdicts, against a mock of WeChat.

use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::Channel;
use crate::mock::{self, CLOSE, HANG, Request, http_response, notice, test_env};

fn token(text: &str) -> String {
    http_response(
        "200 OK",
        &json!({"access_token": text, "expires_in": 7200}).to_string(),
    )
}

fn code(code: i64) -> String {
    let message = format!(
        "for TOKEN1 and hunter2\nsee https://wechat.example/a \u{1b}{}",
        "字".repeat(99)
    );
    http_response(
        "200 OK",
        &json!({"errcode": code, "errmsg": message}).to_string(),
    )
}

async fn start(env: &Env, script: Vec<String>) -> (Arc<Channel>, Arc<Mutex<Vec<Request>>>) {
    let (address, requests) = mock::start_http_server(script, None).await;
    let keys = format!(
        "kind = 'wechat'\nurl = 'http://{address}/'\napp_id = 'wx'\nsecret = 'hunter2'\ntimeout = '2s'"
    );
    (mock::channel(env, &keys), requests)
}

/// Checks that one attempt uses up the script, and ends with this verdict.
async fn check(script: Vec<String>, expected: Verdict) -> Vec<Request> {
    let count = script.len();
    let (channel, requests) = start(&test_env(), script).await;
    let AttemptOutcome { verdict, result } = channel.attempt(&notice()).await;
    assert_eq!(
        (verdict, requests.lock().len()),
        (expected, count),
        "{result}"
    );
    assert!(
        result.len() <= 200 && !result.contains(char::is_control),
        "{result}"
    );
    assert!(
        !result.contains("hunter2") && !result.contains("://"),
        "{result}"
    );
    assert!(count == 1 || !result.contains("TOKEN1"), "{result}");
    requests.lock().clone()
}

#[tokio::test]
async fn the_requests_have_wechats_shape() {
    let requests = check(vec![token("TOKEN1"), code(0)], Verdict::Delivered).await;
    let found: Vec<(_, Value)> = requests
        .iter()
        .map(|it| (it.target(), it.body.parse().unwrap()))
        .collect();
    let login = json!({"grant_type": "client_credential", "appid": "wx", "secret": "hunter2"});
    let send = json!({"touser": "ada", "template_id": "T1", "page": "courses/algebra",
        "data": {"thing1": {"value": "Algebra"}}, "miniprogram_state": "formal", "lang": "zh_CN"});
    let expected = [
        ("/cgi-bin/stable_token", login),
        ("/cgi-bin/message/subscribe/send?access_token=TOKEN1", send),
    ];
    assert_eq!(found, expected);
    assert_ne!(requests[0].connection, requests[1].connection);
}

#[tokio::test]
async fn the_code_decides() {
    for (codes, expected) in [
        (&[-1, 43108, 45011][..], Verdict::RETRY),
        (&[43101], Verdict::NoConsent),
        (
            &[40003, 40037, 41030, 43107, 45168, 47003, 12345],
            Verdict::Failed,
        ),
    ] {
        for number in codes {
            check(vec![token("TOKEN1"), code(*number)], expected).await;
        }
    }
}

#[test]
fn a_spent_daily_quota_waits_for_midnight_in_china() {
    let not_before = Some(std::time::Duration::from_hours(16));
    assert_eq!(
        super::verdict_for_errcode(45009, 86_400_000),
        Verdict::Retry { not_before }
    );
}

#[tokio::test]
async fn a_rejected_token_is_replaced_once() {
    for number in [40001, 40014, 42001] {
        let script = |last| vec![token("a&b"), code(number), token("TOKEN1"), code(last)];
        let requests = check(script(0), Verdict::Delivered).await;
        assert!(
            requests[1].target().ends_with("=a%26b") && requests[3].target().ends_with("=TOKEN1")
        );
        check(script(number), Verdict::RETRY).await;
    }
}

#[tokio::test]
async fn only_a_send_without_an_answer_is_unknown() {
    for lost in [
        CLOSE.to_owned(),
        HANG.to_owned(),
        http_response("502 Bad", ""),
        http_response("200 OK", "{}"),
    ] {
        check(vec![token("TOKEN1"), lost.clone()], Verdict::Unknown).await;
        check(vec![lost], Verdict::RETRY).await;
    }
    check(vec![code(40125)], Verdict::RETRY).await;
    check(
        vec![token("TOKEN1"), code(40001), HANG.to_owned()],
        Verdict::RETRY,
    )
    .await;
    // The server has stopped listening before the send.
    check(vec![token("TOKEN1")], Verdict::RETRY).await;
}

#[tokio::test]
async fn attempts_share_a_token_until_it_is_old() {
    let clock = env::sim::Sim::new(1).clock;
    let env = Env {
        clock: clock.clone(),
        ..test_env()
    };
    let (channel, requests) = start(
        &env,
        vec![token("A"), code(0), code(0), token("B"), code(0)],
    )
    .await;
    let notice = Notice {
        openid: Some("o1".to_owned()),
        page: Some("https://a.example".to_owned()),
        ..notice()
    };
    tokio::join!(channel.attempt(&notice), channel.attempt(&notice));
    clock.advance(Duration::from_secs(7_190));
    assert_eq!(channel.attempt(&notice).await.verdict, Verdict::Delivered);
    assert_eq!(
        channel
            .attempt(&Notice {
                wechat_id: None,
                ..notice
            })
            .await
            .verdict,
        Verdict::Failed
    );

    let requests = requests.lock();
    let tokens: Vec<_> = requests
        .iter()
        .map(|it| it.target().split('=').nth(1))
        .collect();
    assert_eq!(tokens, [None, Some("A"), Some("A"), None, Some("B")]);
    assert!(requests[1].body.contains(r#""touser":"o1""#) && !requests[1].body.contains("page"));
}
