//! One budget in bytes for all requests and replies in flight.
//!
//! **Requests** reserve memory first: a connection takes bytes from the budget ([`Grant`]) before it
//! grows its receive buffer, and returns them when the buffer shrinks. A length that a peer only
//! announced takes nothing.
//!
//! A half-received request cannot return its bytes. If such requests held the whole budget, they
//! would wait for each other for ever. Part of the budget is therefore a *reserve* for finishing
//! requests that have begun. When the open part is used up, requests queue, and the first one
//! borrows enough from the reserve for its rest. It keeps that loan until it is complete.
//!
//! A borrower may need more, because its connection begins further messages. It then goes *ahead*
//! of the line, and one borrower at a time may *overdraw* the reserve. So some borrower can always
//! read on, and **while all peers keep sending, all messages finish**. If a peer stops, its
//! connection is closed ([`Grant::poll_peer`]). [`Intake`] says when a loan ends.
//!
//! Slow peers can keep the line waiting for minutes. So *small* requests have lines of their own, and
//! can also borrow their rest from a *margin* that no large one gets.
//!
//! **Replies** are counted after the fact ([`Tally`]), because they already exist. While they hold more
//! than half the budget, it is *crowded*: a connection with unsent replies starts no new request, and
//! connections without any start one at a time. Once replies hold the whole budget, nobody starts a
//! request. A peer that does not read its replies therefore cannot shut out the others. Replies leave
//! when they are sent or when their connection closes, so the crowding ends.
//!
//! **Deliveries** of the protocols beside Kafka's have up to half of the budget ([`Deliveries`]). Requests
//! then borrow from the reserve.
//!
//! **A user** has a per-user limit on the open part, and another one for its replies ([`Payer`]). A request above the limit waits, or
//! borrows from the reserve. It holds up no request of another user that the open part has room for.
//!
//! Invariants: `left` is what nobody holds; it equals `total` when nothing is in flight. Waits are
//! registered and bytes are returned under the same lock, so no wake-up is lost. Wakers are called
//! after the lock is released.

mod deliveries;
mod grant;
mod intake;
mod peer;
mod pool;
mod users;

pub use self::deliveries::{Deliveries, DeliveryReservation, FREE_BYTES};
pub use self::grant::Grant;
pub use self::intake::{Demand, Intake, READ_BYTES, UNCOUNTED_BYTES};
pub use self::peer::{Awaited, Stalled};
pub use self::pool::{Budget, Tally};
pub use self::users::{Payer, Pressure};

#[cfg(test)]
mod tests;
