//! The text of a mail, TLS, and the verdicts on a relay's answers.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufStream};
use toml::de::DeTable;

use super::relay::Tls;
use super::*;
use crate::mock::{self, CLOSE, HANG, Io, notice, test_env};

const KEYS: &str = "kind = 'mail'\nfrom = 'School <no-reply@school.example>'\nuser = 'u'\npassword = 'hunter2'\n\
    public_url = 'https://school.example/'\npage_url = 'https://www.school.example'\ntimeout = '2s'\n";

/// Makes an attempt at a relay that answers the command `odd.0` with `odd.1`. Returns what the
/// relay has read too.
async fn submit(
    notice: &Notice,
    tls: Tls,
    odd: (&'static str, &'static str),
) -> (AttemptOutcome, String) {
    let env = test_env();
    let acceptor = mock::tls_acceptor(&env);
    let (mut listener, address) = mock::listen().await;
    let transcript = Arc::new(Mutex::new(String::new()));
    let read = transcript.clone();
    tokio::spawn(async move {
        let mut stream = BufStream::<Box<dyn Io>>::new(Box::new(listener.accept().await.ok()?.0));
        let mut command = "greeting".to_owned();
        let mut is_plain = tls != Tls::Implicit;
        if !is_plain {
            stream = BufStream::new(Box::new(acceptor.accept(stream).await.ok()?));
        }

        loop {
            let reply = match command.as_str() {
                command if command == odd.0 => odd.1,
                "greeting" | "STARTTLS" => "220 go",
                "EHLO" if tls == Tls::Upgrade && is_plain => "250-relay\r\n250 STARTTLS",
                "EHLO" => "250-relay\r\n250 AUTH PLAIN",
                "AUTH" => "235 ok",
                "DATA" => "354 go",
                _ => "250 ok",
            };

            match reply {
                CLOSE => return Some(()),
                HANG => std::future::pending().await,
                _ => stream
                    .write_all(format!("{reply}\r\n").as_bytes())
                    .await
                    .ok()?,
            }

            stream.flush().await.ok()?;
            if command == "STARTTLS" {
                stream = BufStream::new(Box::new(acceptor.accept(stream).await.ok()?));
                is_plain = false;
            }

            let is_text = reply.starts_with("354");
            let mut lines = String::new();
            while !lines.ends_with(if is_text { "\r\n.\r\n" } else { "\r\n" }) {
                stream
                    .read_line(&mut lines)
                    .await
                    .ok()
                    .filter(|read| *read > 0)?;
            }

            read.lock().push_str(&lines);
            command = if is_text {
                "."
            } else {
                lines.split_whitespace().next()?
            }
            .to_owned();
        }
    });

    let url = match tls {
        Tls::None => format!("url = 'smtp://{address}'"),
        Tls::Upgrade => format!("url = 'smtp://{address}'\nca_file = 'ca.pem'"),
        Tls::Implicit => format!("url = 'smtps://{address}'\nca_file = 'ca.pem'"),
    };
    let outcome = mock::channel(&env, &format!("{KEYS}{url}"))
        .attempt(notice)
        .await;
    let transcript = transcript.lock().clone();
    (outcome, transcript)
}

#[tokio::test]
async fn a_mail_arrives_with_each_kind_of_tls() {
    let expected = "EHLO school.example\nAUTH PLAIN AHUAaHVudGVyMg==\n\
        MAIL FROM:<no-reply@school.example>\nRCPT TO:<ada@school.example>\nDATA\n\
        From: School <no-reply@school.example>\nTo: ada@school.example\nSubject: Your course begins\n\
        Date: Thu, 25 Feb 2021 15:02:10 +0000\nMessage-ID: <0123456789abcdef01234567@school.example>\n\
        List-Unsubscribe: <https://school.example/api/v1/notify/unsubscribe/t0ken>\n\
        List-Unsubscribe-Post: List-Unsubscribe=One-Click\nAuto-Submitted: auto-generated\n\
        Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 7bit\nMIME-Version: 1.0\n\n\
        Course: Algebra\n..\nRoom: 7\n\nhttps://www.school.example/courses/algebra\n\n\
        -- \nUnsubscribe: https://school.example/api/v1/notify/unsubscribe/t0ken\n.\nQUIT\n";
    for (tls, before) in [
        (Tls::None, ""),
        (Tls::Implicit, ""),
        (Tls::Upgrade, "EHLO school.example\nSTARTTLS\n"),
    ] {
        let (outcome, transcript) = submit(&notice(), tls, ("", "")).await;
        assert_eq!(
            outcome,
            AttemptOutcome::new(Verdict::Delivered, "SMTP 250"),
            "{tls:?}"
        );
        assert_eq!(
            transcript,
            format!("{before}{expected}").replace('\n', "\r\n")
        );
    }
}

#[tokio::test]
async fn any_title_and_a_long_token_give_valid_headers() {
    let token = "t".repeat(500);
    let notice = Notice {
        title: "课程\r\nBcc: eve@school.example".to_owned(),
        text: "课程".repeat(1_000),
        unsubscribe_token: token.clone(),
        ..notice()
    };

    let (_, transcript) = submit(&notice, Tls::None, ("", "")).await;
    assert!(transcript.is_ascii() && transcript.lines().all(|line| line.len() <= 998));
    assert!(
        transcript.contains("Subject: =?utf-8?b?6K++56iL") && !transcript.contains("\nBcc"),
        "{transcript}"
    );

    let link =
        format!("List-Unsubscribe: <https://school.example/api/v1/notify/unsubscribe/{token}>\r\n");
    assert!(transcript.contains(&link), "{transcript}");
}

#[tokio::test]
async fn the_step_and_the_code_decide() {
    for (odd, verdict, result) in [
        (
            ("greeting", "554 no"),
            Verdict::RETRY,
            "greeting: SMTP 554 no",
        ),
        (
            ("AUTH", "535 AHUAaHVudGVyMg=="),
            Verdict::RETRY,
            "authentication: SMTP 535",
        ),
        (("MAIL", "550 no"), Verdict::RETRY, "sender: SMTP 550 no"),
        (
            ("RCPT", "451 later"),
            Verdict::RETRY,
            "recipient: SMTP 451 later",
        ),
        (
            ("RCPT", "530 log in"),
            Verdict::RETRY,
            "recipient: SMTP 530 log in",
        ),
        (
            ("RCPT", "550 who"),
            Verdict::Failed,
            "recipient: SMTP 550 who",
        ),
        (
            ("RCPT", "550 5.1.1 who"),
            Verdict::Failed,
            "recipient: SMTP 550 5.1.1 who",
        ),
        (
            ("RCPT", "554 5.7.1 no relay"),
            Verdict::RETRY,
            "recipient: SMTP 554 5.7.1 no relay",
        ),
        (
            ("RCPT", "550 Sender address rejected"),
            Verdict::RETRY,
            "recipient: SMTP 550 Sender address rejected",
        ),
        (
            ("DATA", "250 ok"),
            Verdict::RETRY,
            "data: SMTP 250 is out of turn",
        ),
        ((".", "452 full"), Verdict::RETRY, "data: SMTP 452 full"),
        (
            (".", "554 t0ken in https://a.example"),
            Verdict::Failed,
            "data: SMTP 554 [hidden] in [URL]",
        ),
        ((".", CLOSE), Verdict::RETRY, "data: incomplete response"),
        ((".", HANG), Verdict::RETRY, "no answer within 2s"),
        (("QUIT", HANG), Verdict::Delivered, "SMTP 250"),
    ] {
        assert_eq!(
            submit(&notice(), Tls::None, odd).await.0,
            AttemptOutcome::new(verdict, result)
        );
    }
}

#[tokio::test]
async fn a_relay_without_starttls_sees_no_password() {
    for odd in [
        ("EHLO", "250-relay\r\n250 AUTH PLAIN"),
        ("STARTTLS", "454 no"),
    ] {
        let (outcome, transcript) = submit(&notice(), Tls::Upgrade, odd).await;
        assert_eq!(outcome.verdict, Verdict::RETRY);
        assert!(
            outcome.result.contains("STARTTLS") && !transcript.contains("AUTH"),
            "{outcome:?}"
        );
    }
}

#[test]
fn only_loopback_has_no_tls_by_default() {
    for (keys, expected) in [
        ("url = 'smtp://mail.example'", Tls::Upgrade),
        ("url = 'smtp://127.0.0.1.example'", Tls::Upgrade),
        ("url = 'smtp://mail.example'\ntls = 'none'", Tls::None),
        ("url = 'smtp://[::1]:25'", Tls::None),
        ("url = 'smtp://localhost'\ntls = 'starttls'", Tls::Upgrade),
    ] {
        let values = DeTable::parse(keys).unwrap();
        let table = ChannelTable {
            env: &test_env(),
            directory: Path::new("/"),
            values: values.get_ref(),
        };
        assert_eq!(Relay::from_table(&table).unwrap().tls, expected, "{keys}");
    }
}

#[tokio::test]
async fn an_address_is_one_plain_mailbox() {
    assert_eq!(check_address("ada.o'neil+x@mail.school.example"), Ok(()));
    let bad = [
        "",
        "ada",
        "a@",
        "a..b@c.de",
        "A <a@c.de>",
        "a@c.de,b@c.de",
        "a@c.de\r\nDATA",
        "\"a b\"@c.de",
        "ä@c.de",
    ];

    assert!(bad.iter().all(|email| check_address(email).is_err()));
    for email in [None, Some("a@c.de\r\nDATA".to_owned())] {
        let (outcome, transcript) =
            submit(&Notice { email, ..notice() }, Tls::None, ("", "")).await;
        assert_eq!((outcome.verdict, &*transcript), (Verdict::Failed, ""));
    }
}
