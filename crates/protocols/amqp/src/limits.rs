//! The limits of the AMQP front end that are no settings.

use std::time::Duration;

/// For TLS, the login and the opening together.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// A stranger can make the node hold this much. A bearer token has to fit.
pub(crate) const HANDSHAKE_FRAME_BYTES_MAX: usize = 32 << 10;

/// What the node proposes, as RabbitMQ does.
pub(crate) const CHANNELS_MAX: u16 = 2_047;
pub(crate) const FRAME_BYTES_MAX: u32 = 128 << 10;
pub(crate) const HEARTBEAT_SECONDS: u16 = 60;

/// The messages of a connection that have begun to arrive, by their announced sizes.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 64 << 20;

/// How long a connection that ends waits for its messages and acknowledgements to be stored. It covers a failover.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(40);

/// The links of a session.
pub(crate) const LINKS_MAX: u32 = 1_000;
/// The messages that a sender of AMQP 1.0 may send ahead on a link.
pub(crate) const LINK_CREDIT: u32 = 2_048;
/// The sections of such a message before its body. They are decoded, and a frame of AMQP 0-9-1 has to hold them.
pub(crate) const SECTIONS_BYTES_MAX: usize = 64 << 10;
/// The open transactions of a session.
pub(crate) const TRANSACTIONS_MAX: usize = 16;
