//! One budget in bytes for all requests and responses in flight.
//!
//! **Requests** reserve memory first: a connection takes bytes from the budget
//! ([`RequestReservation`]) before it grows its receive buffer, and returns them when the buffer
//! shrinks. A length that a peer only announced takes nothing.
//!
//! A half-received request cannot return its bytes. If such requests held the whole budget, they
//! would wait for each other for ever. Part of the budget is therefore a *reserve* for finishing
//! requests that have begun. The rest is the *general pool*, which is open to any request. When
//! that is used up, requests queue, and the first one borrows enough from the reserve for its
//! remaining bytes. It keeps that loan until it is complete.
//!
//! A borrower may need more, because its connection begins further messages. It then waits in a
//! *priority* queue, and one borrower at a time may *overdraw* the reserve. So some borrower can
//! always read on, and **while all peers keep sending, all messages finish**. If a peer stops, its
//! connection is closed ([`RequestReservation::poll_peer_progress`]). [`InputAccount`] says when a
//! loan ends.
//!
//! Slow peers can keep a queue waiting for minutes. So *small* requests have queues of their own,
//! and can also borrow their remaining bytes from a margin that no large one gets, the
//! *small-request reserve*.
//!
//! **Responses** are counted after the fact ([`ResponseAccount`]), because they already exist.
//! While they hold more than half the budget, a connection with unsent responses starts no new
//! request, and connections without any start one at a time. Once responses hold the whole budget,
//! nobody starts a request. A peer that does not read its responses therefore cannot shut out the
//! others. Responses free their memory when they are sent or when their connection closes, so that
//! state ends.
//!
//! **Deliveries** of the protocols beside Kafka's have up to half of the budget ([`Deliveries`]).
//! Requests then borrow from the reserve.
//!
//! **A user** has a per-user limit on the general pool, and another one for its responses
//! ([`QuotaOwner`]). A request above the limit waits, or borrows from the reserve. It holds up no
//! request of another user that fits into the general pool.
//!
//! Invariants: `free_bytes` is what nobody holds; it equals `total` when nothing is in flight.
//! Waits are registered and bytes are returned under the same lock, so no wake-up is lost. Wakers
//! are called after the lock is released.

mod deliveries;
mod input;
mod peer;
mod pool;
mod reservation;
mod users;

pub use self::deliveries::{Deliveries, DeliveryReservation, SMALL_DELIVERY_BYTES_MAX};
pub use self::input::{InputAccount, InputUsage, SOCKET_READ_BYTES_MAX, UNCOUNTED_INPUT_BYTES};
pub use self::peer::{AwaitedFromPeer, PeerStalled};
pub use self::pool::{Budget, ResponseAccount};
pub use self::reservation::RequestReservation;
pub use self::users::{MemoryWaitStats, QuotaOwner};

#[cfg(test)]
mod tests;
