//! Transactions: the coordinator's state machine of `coordinators`, driven over the partitions of
//! `__transaction_state`.
//!
//! [`markers`] tells partitions how a transaction has ended. [`admission`] asks the coordinator
//! whether a partition belongs to a transaction, before its first records are appended there.
//! [`hanging`] aborts what a recovery has left open, and [`unclean_elections`] keeps it apart from
//! later transactions. [`gateways`] has the calls of AMQP and STOMP.

mod admission;
mod driver;
mod gateways;
mod hanging;
mod markers;
mod unclean_elections;

// Front ends use the requests and replies of the state machine.
pub(crate) use self::admission::JoinTransaction;
pub use self::admission::{TransactionalProducer, VerificationError};
pub use self::driver::Transactions;
pub use self::gateways::GATEWAY_TRANSACTION_VERSION;
pub use self::markers::MarkerError;
pub use coordinators::transactions::*;
pub use replicas::append::TransactionVerification;
pub use replicas::topics::TRANSACTION_STATE_TOPIC;
