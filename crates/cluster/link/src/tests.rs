//! Two links on a simulated network, with a wire between them that can hold requests back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use env::net::Stream;
use env::sim::Sim;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};
use wire::{ErrorCode, Message, frame};

use super::*;
use crate::clock_offset::ClockOffset;

const CALLER: NodeId = NodeId(1);
const SERVER: NodeId = NodeId(2);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Metadata {
    cluster_id: Mutex<String>,
    epochs: Mutex<BTreeMap<NodeId, NodeEpoch>>,
}

impl ClusterMembership for Metadata {
    fn cluster_id(&self) -> String {
        self.cluster_id.lock().clone()
    }

    fn address(&self, node: NodeId, _: TrafficClass) -> Option<String> {
        Some(format!("127.0.0.1:{}", 9090 + node.0))
    }

    fn epoch(&self, node: NodeId) -> NodeEpoch {
        self.epochs.lock().get(&node).copied().unwrap_or_default()
    }
}

/// Waits, and then appends its text to the server's log.
#[derive(Clone, Serialize, Deserialize)]
struct Append {
    text: String,
    wait: Duration,
    is_conditional: bool,
}

impl Request for Append {
    const NAME: &'static str = "append";
    type Response = usize;

    fn effect(&self) -> Effect {
        if self.is_conditional {
            Effect::Conditional
        } else {
            Effect::Write
        }
    }
}

fn append(text: &str) -> Append {
    Append {
        text: text.to_owned(),
        wait: Duration::ZERO,
        is_conditional: false,
    }
}

/// An [`Append`] of a later release, with a condition.
#[derive(Clone, Serialize, Deserialize)]
struct AppendIfEmpty(Append, bool);

impl Request for AppendIfEmpty {
    const NAME: &'static str = Append::NAME;
    type Response = usize;

    fn effect(&self) -> Effect {
        Effect::Write
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Unserved;

impl Request for Unserved {
    const NAME: &'static str = "unserved";
    type Response = ();

    fn effect(&self) -> Effect {
        Effect::Read
    }
}

#[derive(Serialize)]
struct Note(String);

impl Signal for Note {
    const NAME: &'static str = "note";
}

type Log = Mutex<Vec<String>>;

struct Pair {
    caller: Arc<Link>,
    server: Arc<Link>,
    server_metadata: Arc<Metadata>,
    log: Arc<Log>,
    /// Holds back the requests on the first connection.
    is_held: watch::Sender<bool>,
    /// The server answers a hello with this code.
    answer: Arc<Mutex<ErrorCode>>,
}

impl Pair {
    async fn new() -> Pair {
        let env = Sim::new(1).env();
        let server_metadata = Arc::new(Metadata::default());
        let server = Link::new(env.clone(), Some(SERVER), server_metadata.clone());
        // The two clocks differ.
        sleep(100 * SECOND).await;
        let caller = Link::new(env.clone(), Some(CALLER), Arc::new(Metadata::default()));

        let log = Arc::new(Log::default());
        server.serve(&log, async |log: Arc<Log>, request: Append, _| {
            if !request.wait.is_zero() {
                sleep(request.wait).await;
            }
            log.lock().push(request.text);
            log.lock().len()
        });

        let is_held = watch::Sender::new(false);
        let answer = Arc::new(Mutex::new(ErrorCode::None));
        let mut listener = env.net.listen(([127, 0, 0, 1], 9092).into()).await.unwrap();
        let mut hold = Some(is_held.subscribe());
        let link = server.clone();
        let code = answer.clone();
        env::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                env::spawn(accept(link.clone(), stream, hold.take(), *code.lock()));
            }
        });
        Pair {
            caller,
            server,
            server_metadata,
            log,
            is_held,
            answer,
        }
    }

    /// Opens the connection, and holds back what follows.
    async fn hold(&self) {
        self.caller
            .call(SERVER, &append("first"), SECOND)
            .await
            .unwrap();
        self.is_held.send_replace(true);
    }

    async fn release(&self) {
        self.is_held.send_replace(false);
        sleep(SECOND).await;
    }

    fn set_epoch(&self, epoch: NodeEpoch) {
        self.server_metadata.epochs.lock().insert(CALLER, epoch);
    }
}

/// Answers the Envelope request, and connects the stream with `link`. Like TCP, the wire delivers
/// what it holds also after the dialer has closed its end.
async fn accept(
    link: Arc<Link>,
    mut stream: Stream,
    mut hold: Option<watch::Receiver<bool>>,
    code: ErrorCode,
) {
    let mut request = vec![0; stream.read_u32().await.unwrap() as usize];
    stream.read_exact(&mut request).await.unwrap();
    let mut request = request.into();
    frame::decode_request_header(&mut request).unwrap();
    let hello = Hello::decode(
        &EnvelopeRequest::decode_exact(request, 0)
            .unwrap()
            .request_data,
    );
    let response = EnvelopeResponse {
        error_code: code.number(),
        ..Default::default()
    };
    let response = frame::encode_response(0, 0, &response)
        .unwrap()
        .to_bytes()
        .unwrap();
    stream.write_all(&response).await.unwrap();

    let (near, far) = tokio::io::duplex(1 << 16);
    let (mut from_dialer, mut to_dialer) = tokio::io::split(stream);
    let (mut from_link, mut to_link) = tokio::io::split(near);
    env::spawn(async move { tokio::io::copy(&mut from_link, &mut to_dialer).await });
    env::spawn(async move {
        let mut chunk = vec![0; 4096];
        while let Ok(count @ 1..) = from_dialer.read(&mut chunk).await {
            if let Some(hold) = &mut hold {
                _ = hold.wait_for(|is_held| !is_held).await;
            }
            _ = to_link.write_all(&chunk[..count]).await;
            sleep(Duration::from_millis(1)).await;
        }
        _ = to_link.shutdown().await;
    });
    _ = link
        .accept(&mut Stream::Simulated(far), &hello.unwrap())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_holds_up_no_other() {
    let pair = Pair::new().await;
    let slow = Append {
        wait: 20 * SECOND,
        ..append("slow")
    };
    let large = append(&"x".repeat(20 << 20));
    let quick = append("quick");
    let outcomes = tokio::join!(
        pair.caller.call(SERVER, &slow, 30 * SECOND),
        pair.caller.call(SERVER, &quick, SECOND),
        pair.caller.call(SERVER, &large, 10 * SECOND),
    );
    assert_eq!(outcomes, (Ok(3), Ok(1), Ok(2)));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_held_beyond_its_deadline_changes_nothing() {
    let pair = Pair::new().await;
    pair.hold().await;
    let late = append("late");
    // The caller is frozen, so it neither times out nor cancels.
    let mut calling = Box::pin(
        pair.caller
            .send(SERVER, &late, pair.caller.validity(SECOND)),
    );
    assert_eq!(timeout(2 * SECOND, &mut calling).await, None);

    pair.release().await;
    assert_eq!(calling.await, Err(CallError::Rejected(Rejection::Expired)));
    assert_eq!(*pair.log.lock(), ["first"]);
}

#[tokio::test(start_paused = true)]
async fn a_write_of_an_ended_epoch_changes_nothing_after_the_next_admission() {
    let pair = Pair::new().await;
    pair.hold().await;
    let late = append("late");
    let release = Append {
        is_conditional: true,
        ..append("release")
    };
    let outcomes = tokio::join!(
        pair.caller.call(SERVER, &late, 60 * SECOND),
        pair.caller.call(SERVER, &release, 60 * SECOND),
        async {
            sleep(SECOND).await;
            pair.set_epoch(NodeEpoch::default().ended().next());
            pair.release().await;
        }
    );
    assert_eq!(
        outcomes,
        (Err(CallError::Rejected(Rejection::StaleEpoch)), Ok(2), ())
    );
    assert_eq!(*pair.log.lock(), ["first", "release"]);
}

#[tokio::test(start_paused = true)]
async fn a_handler_takes_no_step_after_the_epoch_of_its_sender() {
    let pair = Pair::new().await;
    let slow = Append {
        wait: 2 * SECOND,
        ..append("late")
    };
    let (outcome, ()) = tokio::join!(pair.caller.call(SERVER, &slow, 60 * SECOND), async {
        sleep(SECOND).await;
        pair.set_epoch(NodeEpoch::default().ended());
    });
    assert_eq!(
        outcome,
        Err(CallError::OutcomeUnknown(FailureCause::Aborted(
            Rejection::StaleEpoch
        )))
    );
    assert!(pair.log.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_call_to_the_own_node_is_checked_too() {
    let pair = Pair::new().await;
    let validity = pair.server.validity(SECOND);
    assert_eq!(
        pair.server
            .call_with(SERVER, &append("first"), validity)
            .await,
        Ok(1)
    );

    pair.server_metadata
        .epochs
        .lock()
        .insert(SERVER, NodeEpoch::default().next());
    let outcome = pair
        .server
        .call_with(SERVER, &append("late"), validity)
        .await;
    assert_eq!(outcome, Err(CallError::Rejected(Rejection::StaleEpoch)));
}

#[tokio::test(start_paused = true)]
async fn a_request_on_a_silent_connection_does_not_arrive_after_its_retry() {
    let pair = Pair::new().await;
    pair.hold().await;
    let outcome = pair.caller.call(SERVER, &append("late"), 60 * SECOND).await;
    assert!(
        matches!(
            outcome,
            Err(CallError::OutcomeUnknown(FailureCause::Unreachable(_)))
        ),
        "{outcome:?}"
    );

    assert_eq!(
        pair.caller.call(SERVER, &append("retry"), SECOND).await,
        Ok(2)
    );
    pair.release().await;
    assert_eq!(*pair.log.lock(), ["first", "retry"]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_leaves_cancels_its_request() {
    let pair = Pair::new().await;
    let slow = Append {
        wait: 2 * SECOND,
        ..append("late")
    };
    assert_eq!(
        timeout(SECOND, pair.caller.call(SERVER, &slow, 60 * SECOND)).await,
        None
    );
    sleep(5 * SECOND).await;
    assert!(pair.log.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_rejects_a_request_or_a_condition_that_it_does_not_know() {
    let pair = Pair::new().await;
    let rejected = |rejection| Err(CallError::Rejected(rejection));
    assert_eq!(
        pair.caller.call(SERVER, &Unserved, SECOND).await,
        rejected(Rejection::NotReady)
    );
    pair.server.complete_handlers();
    assert_eq!(
        pair.caller.call(SERVER, &Unserved, SECOND).await,
        rejected(Rejection::Unsupported)
    );

    let outcome = pair
        .caller
        .call(SERVER, &AppendIfEmpty(append("new"), true), SECOND)
        .await;
    assert_eq!(outcome, Err(CallError::Rejected(Rejection::Unsupported)));
    assert!(pair.log.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_call_that_finds_no_member_is_not_sent() {
    let pair = Pair::new().await;
    let call = async |node| {
        pair.caller
            .call(node, &append("x"), SECOND)
            .await
            .unwrap_err()
    };
    assert!(matches!(
        call(NodeId(3)).await,
        CallError::NotSent(FailureCause::NoListener(_))
    ));

    "other".clone_into(&mut pair.server_metadata.cluster_id.lock());
    let error = call(SERVER).await;
    assert!(
        error.is_without_effect() && error.to_string().contains("another cluster"),
        "{error}"
    );

    *pair.answer.lock() = ErrorCode::InvalidRequest;
    let error = call(SERVER).await;
    assert!(
        error.is_without_effect() && error.to_string().contains("Stop all nodes"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn signals_arrive_in_order_and_have_a_limit() {
    let pair = Pair::new().await;
    let log = pair.log.clone();
    pair.server.receive_signals(Note::NAME, move |sender| {
        let log = log.clone();
        Some(Box::new(move |bytes| {
            log.lock().push(format!(
                "{sender}: {}",
                postcard::from_bytes::<&str>(bytes).unwrap()
            ));
        }))
    });

    let backlogs =
        ["a", "b", "c"].map(|text| pair.caller.send_signal(SERVER, &Note(text.into()), 4));
    assert_eq!(backlogs, [Some(2), Some(4), None]);
    // The connection outlasts the limit on silence, although no response is due.
    assert_eq!(
        timeout(
            10 * SECOND,
            pair.caller.disconnected(SERVER, TrafficClass::Data)
        )
        .await,
        None
    );
    assert_eq!(*pair.log.lock(), ["1: a", "1: b"]);
}

#[tokio::test(start_paused = true)]
async fn random_frames_end_only_their_connection() {
    let pair = Pair::new().await;
    let random = Sim::new(2).env().random;
    let class = TrafficClass::Background;
    let hello = Hello {
        from: Some(CALLER),
        to: Some(SERVER),
        cluster_id: String::new(),
        class,
    };
    for len in (0..2_000).map(|round| round % 40) {
        let mut frame = vec![0; len];
        random.fill(&mut frame);
        if let Some(first) = frame.first_mut() {
            *first %= 3;
        }
        let (mut near, far) = tokio::io::duplex(1 << 10);
        near.write_u32(u32::try_from(len).unwrap()).await.unwrap();
        near.write_all(&frame).await.unwrap();
        near.shutdown().await.unwrap();
        assert!(
            pair.server
                .accept(&mut Stream::Simulated(far), &hello)
                .await
                .is_err()
        );
    }
    assert_eq!(
        pair.caller.call(SERVER, &append("first"), SECOND).await,
        Ok(1)
    );
}

#[test]
fn the_clock_offset_follows_a_drift_and_ignores_a_delayed_response() {
    let mut offset = ClockOffset::default();
    let mut exchange = |sent_ms, reading, received_ms| {
        offset.apply_lower_bound(reading, received_ms);
        offset.apply_upper_bound(reading, sent_ms);
        offset.to_peer_clock(0).unwrap()
    };
    assert_eq!(exchange(0, 501, 2), 499);
    assert_eq!(exchange(100, 601, 9_000), 499, "this node was frozen");
    assert_eq!(
        exchange(10_000, 10_401, 10_002),
        401,
        "the other clock is slower"
    );
    assert_eq!(
        exchange(20_000, 20_701, 20_002),
        699,
        "the other clock is faster"
    );
}
