//! What clients send to JetStream: subjects, configurations, requests, headers and acknowledgements.
//! A configuration survives its storage, and a replay accepts every checkpoint.
#![no_main]

use std::sync::Arc;

use streams::{
    Audience, Caller, Change, Creator, Endpoint, GetRequest, Now, Publication, Readiness, Replay,
    RequestContext, Resources, Stream, StreamConfig,
};
use subjects::Message;
use walser_fuzz::{part, put_part};

const CONFIG: &str =
    r#"{"name":"S","subjects":["a.>"],"allow_msg_ttl":true,"allow_rollup_hdrs":true}"#;

/// Clients that always read, and may do everything.
struct Clients;

impl Audience for Clients {
    fn of_inbox(&self, _: &str) -> Readiness {
        Readiness::Ready
    }

    fn of_deliver_subject(&self, _: &str, _: &str) -> Readiness {
        Readiness::Ready
    }

    fn may_receive(&self, _: &str, _: &str, _: &str) -> bool {
        true
    }

    fn may_send(&self, _: &Creator, _: &str) -> bool {
        true
    }
}

impl Resources for Clients {
    fn prefetch(&mut self, _: &Arc<str>, _: u64) -> bool {
        true
    }

    fn lacks_memory(&self) -> bool {
        false
    }
}

impl Caller for Clients {
    fn as_creator(&self) -> Creator {
        Creator::default()
    }

    fn may_read(&self, _: &str) -> bool {
        true
    }

    fn may_join(&self, _: &str) -> bool {
        true
    }

    fn may_deliver_to(&self, _: &str) -> bool {
        true
    }
}

/// The input is a list of subjects, each with a payload. An ordinary subject has headers instead.
fn check(mut data: &[u8]) {
    let mut now = Now {
        ms: 0,
        wall_ms: 1_700_000_000_000,
    };
    let config = StreamConfig::parse("S", CONFIG.as_bytes()).expect("a valid configuration");
    let mut stream = Replay::new(config, Vec::new(), now)
        .expect("no checkpoint")
        .finish(1);
    let mut log_end = 1;

    while !data.is_empty() {
        let subject = str::from_utf8(part(&mut data)).unwrap_or_default();
        let body = part(&mut data);
        if let Some(endpoint) = Endpoint::parse(subject) {
            handle(&mut stream, endpoint, body, now);
        } else if subjects::is_valid_subject(subject) && subjects::matches(">", subject) {
            let publication = Publication {
                subject,
                headers: body,
                payload_len: 1,
            };
            if stream.check(&publication).is_ok() {
                stream.stage(log_end, now.wall_ms, &publication);
                log_end += 1;
            }
        }

        now.ms += 4_000;
        now.wall_ms += 4_000;
        stream.advance(1..log_end, now);
        stream.serve(&Clients, &mut Clients, now);
    }

    let changes = stream.checkpoint(0, now).changes.into_iter();
    let entries = Vec::from_iter(changes.filter_map(|change| match change {
        Change::Put(key, value) => Some((key, value)),
        Change::Delete(_) => None,
    }));
    let mut replay = Replay::new(stream.config().clone(), entries, now).expect("its own checkpoint");
    while replay.add_next_summary().is_continue() {}
    replay.finish(log_end).serve(&Clients, &mut Clients, now);
}

fn handle(stream: &mut Stream, endpoint: Endpoint<'_>, body: &[u8], now: Now) {
    match endpoint {
        Endpoint::CreateStream(name) | Endpoint::UpdateStream(name) => {
            if let Ok(config) = StreamConfig::parse(name, body) {
                assert_eq!(
                    StreamConfig::from_json(&config.to_json()).as_ref(),
                    Ok(&config)
                );
                if config.name == "S" && config.check_update(stream.config()).is_ok() {
                    stream.reconfigure(config);
                }
            }
        }
        Endpoint::Get(_) | Endpoint::DirectGet(..) => {
            _ = GetRequest::parse(body).map(|request| stream.find(&request));
        }
        Endpoint::Stream(_, operation) => {
            let context = RequestContext {
                caller: &Clients,
                audience: &Clients,
                random_name: "R",
lacks_memory: false,
                now,
            };
            _ = stream.execute(&operation, body, context);
        }
        Endpoint::Consumer(_, name, operation) => {
            let message = Message {
                reply: "inbox",
                payload: body,
                ..Message::default()
            };
            stream.consume(name, operation, message, &Clients, now);
        }
        _ => {}
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let start = [
        ("a.1", "NATS/1.0\r\nNats-Msg-Id: x\r\nNats-TTL: 1m\r\n\r\n"),
        (
            "a.2",
            "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 0\r\nNats-Rollup: sub\r\n\r\n",
        ),
        (
            "$JS.API.CONSUMER.CREATE.S.C",
            r#"{"stream_name":"S","config":{"ack_policy":"explicit","backoff":[1000],"max_deliver":3}}"#,
        ),
        (
            "$JS.API.CONSUMER.MSG.NEXT.S.C",
            r#"{"batch":3,"max_bytes":900,"expires":900000000,"idle_heartbeat":1000}"#,
        ),
    ];
    let endings = [
        (
            "$JS.API.STREAM.UPDATE.S",
            r#"{"name":"S","max_msgs":1,"max_age":1000000000,"subject_delete_marker_ttl":1000000000}"#,
        ),
        (
            "$JS.API.STREAM.INFO.S",
            r#"{"subjects_filter":">","deleted_details":true,"offset":1}"#,
        ),
        ("$JS.API.STREAM.PURGE.S", r#"{"filter":"a.*","keep":1}"#),
        (
            "$JS.API.STREAM.MSG.DELETE.S",
            r#"{"seq":2,"no_erase":true}"#,
        ),
        (
            "$JS.API.DIRECT.GET.S",
            r#"{"next_by_subj":"a.*","start_time":"2023-01-01T00:00:00Z"}"#,
        ),
        (
            "$JS.API.CONSUMER.CREATE.S",
            r#"{"stream_name":"S","config":{"deliver_subject":"d","rate_limit_bps":80,"deliver_policy":"last_per_subject","filter_subjects":["a.*"]}}"#,
        ),
        (
            "$JS.API.CONSUMER.PAUSE.S.C",
            r#"{"pause_until":"2030-01-01T00:00:00Z"}"#,
        ),
        ("$JS.API.CONSUMER.RESET.S.C", r#"{"seq":2}"#),
        ("$JS.ACK.S.C.1.1.1.0.0", r#"-NAK {"delay":1000}"#),
        ("$JS.ACK.S.C.1.2.2.0.0", "+NXT 2"),
        ("$JS.FC.S.C.1", ""),
    ];
    let seed = |ending: (&str, &str)| {
        let mut data = Vec::new();
        for (subject, body) in start.into_iter().chain([ending]) {
            put_part(&mut data, subject.as_bytes());
            put_part(&mut data, body.as_bytes());
        }
        data
    };
    endings.map(seed).into()
}

walser_fuzz::target!(check, seeds);
