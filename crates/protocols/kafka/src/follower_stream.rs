//! A connection that a follower has turned into a stream. One task reads its reports and sends its answers.
//!
//! The next answer is built only when the socket has taken the last one. So a slow follower holds the memory of at most one.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Poll, ready};

use broker::{Broker, FollowerStream, answer_head};
use env::net::Stream;

use crate::handlers::fetch::regions::{copy_max, pieces_of};
use crate::output::{Output, Piece};
use crate::session::Session;

/// Serves the stream until it fails, or until the follower's login ends.
pub(crate) async fn serve(
    broker: &Broker,
    follower: &FollowerStream,
    socket: &mut Stream,
    session: &mut Session,
) -> io::Result<()> {
    let find = |topic, number| broker.replicas().served(topic, number);
    let mut reports = follower.reports();
    let mut answer = pin!(follower.next_answer(&find));
    let mut output = Output::default();

    poll_fn(|context| {
        let mut sent = 0;
        while !session.is_logged_out(context) {
            let Poll::Pending = reports.poll(context, socket, &find)?;
            ready!(output.poll_flush(context, socket, broker.cold_reads(), &mut sent))?;

            let parts = ready!(answer.as_mut().poll(context))?;
            answer.set(follower.next_answer(&find));
            output.push(Piece::Bytes(answer_head(&parts)?.into()));
            let copy_max = copy_max(broker);
            for piece in parts.iter().flat_map(|part| pieces_of(part, copy_max)) {
                output.push(piece);
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}
