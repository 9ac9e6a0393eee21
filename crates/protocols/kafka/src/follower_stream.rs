//! A connection that a follower has turned into a replication stream. One task reads its progress
//! reports and sends it records.
//!
//! The next response is built only when the socket has taken the last one. So a slow follower holds
//! the memory of at most one.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Poll, ready};

use broker::{Broker, FollowerStream, encode_response_header};
use env::net::Stream;

use crate::handlers::fetch::regions::{copy_bytes_max, replication_chunks};
use crate::output::{Chunk, SendQueue};
use crate::session::Session;

/// Pushes records to a follower, and reads its reports of how far it has replicated. Runs until the
/// socket fails, or returns `Ok` when the follower's authentication ends.
pub(crate) async fn serve(
    broker: &Broker,
    follower: &FollowerStream,
    socket: &mut Stream,
    session: &mut Session,
) -> io::Result<()> {
    let find_replica =
        |topic, partition_index| broker.replicas().active_replica(topic, partition_index);
    let mut reports = follower.report_reader();
    let mut next_response = pin!(follower.next_response(&find_replica));
    let mut send_queue = SendQueue::default();

    poll_fn(|context| {
        let mut bytes_sent = 0;
        while !session.is_logged_out(context) {
            // Reading reports only ever ends with an error.
            let Poll::Pending = reports.poll(context, socket, &find_replica)?;
            // Flush first, so that a slow follower holds the memory of at most one response.
            ready!(send_queue.poll_flush(context, socket, broker.cold_reads(), &mut bytes_sent))?;

            let partitions = ready!(next_response.as_mut().poll(context))?;
            next_response.set(follower.next_response(&find_replica));
            send_queue.push(Chunk::Bytes(encode_response_header(&partitions)?.into()));
            let copy_max = copy_bytes_max(broker);
            for chunk in partitions
                .iter()
                .flat_map(|partition| replication_chunks(partition, copy_max))
            {
                send_queue.push(chunk);
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}
