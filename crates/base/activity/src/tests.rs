//! The table of connections with real sockets, and the buffer of drops.

use env::Env;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::drops::{self, DropDetails, ENTRIES_PER_REASON_MAX};
use super::{
    ConnectionTotals, Connections, Registration, record_client_id, record_subscription,
    record_topic_read,
};

#[tokio::test]
async fn a_connection_is_listed_with_its_traffic_until_it_is_closed() {
    let env = Env::system();
    let address = "127.0.0.1:0".parse().unwrap();
    let mut listener = env.net.listen(address).await.unwrap();
    let mut client = env
        .net
        .connect(listener.local_address().unwrap())
        .await
        .unwrap();
    let (mut stream, peer) = listener.accept().await.unwrap();
    let table = Connections::new(env);
    let registration = table.register("echo", peer, stream.socket());
    let serving = tokio::spawn(Registration::scope(
        Some(registration),
        |registration| async move {
            record_client_id("parrot");
            (0..20).for_each(|it| record_topic_read(&format!("t{}", it / 2)));
            record_subscription("a/#");
            stream.read_exact(&mut [0; 5]).await.unwrap();
            stream.write_all(b"hi").await.unwrap();
            assert_eq!(
                stream.read(&mut [0]).await.unwrap(),
                0,
                "the owner sees an end"
            );
            drop(registration);
        },
    ));
    client.write_all(b"hello").await.unwrap();
    client.read_exact(&mut [0; 2]).await.unwrap();
    let all = table.all();
    let [connection] = &all[..] else {
        panic!("not one connection")
    };
    let notes = connection.client_details();
    assert_eq!(notes.client_id.as_deref(), Some("parrot"));
    let reads = Vec::from_iter(notes.reads.iter().map(|it| &*it.name));
    assert_eq!(reads, ["t3", "t4", "t5", "t6", "t7", "t8", "t9", "a/#"]);
    assert_eq!(
        table.totals()["echo"],
        ConnectionTotals {
            open: 1,
            traffic: [5, 2]
        }
    );

    assert!(table.close(connection.id + 1).is_none());
    assert!(table.close(connection.id).is_some());
    assert_eq!(
        client.read(&mut [0]).await.unwrap(),
        0,
        "the client sees an end"
    );
    serving.await.unwrap();
    assert_eq!(
        table.totals()["echo"],
        ConnectionTotals {
            open: 0,
            traffic: [5, 2]
        }
    );
}

#[test]
fn a_flood_of_drops_stays_bounded_and_hides_no_other_reason() {
    for offset in [4, 5, 6, 9] {
        drops::record(
            "test",
            "expired",
            1,
            DropDetails {
                topic: Some("q"),
                partition_offset: Some((0, offset)),
                detail: "",
            },
        );
    }

    for number in 0..1000 {
        drops::record(
            "test",
            "unroutable",
            1,
            DropDetails::detail(&number.to_string().repeat(500)),
        );
    }

    let (expired, flood): (Vec<_>, Vec<_>) = drops::all()
        .into_iter()
        .partition(|it| it.reason == "expired");
    let places = Vec::from_iter(
        expired
            .into_iter()
            .map(|it| (it.partition_offsets.unwrap().1, it.count)),
    );
    assert_eq!(places, [(9..10, 1), (4..7, 3)]);
    assert_eq!(flood.len(), ENTRIES_PER_REASON_MAX);
    assert!(flood[0].detail.starts_with("999") && flood[0].detail.len() == 256);
}
