//! The calls that only Linux has, and a portable form of each for other systems, such as macOS.
//!
//! Both forms keep what was synced. The portable one is slower: it copies what Linux sends from the
//! page cache, cannot tell whether a read will wait for the disk, and syncs a directory file by
//! file. The Cargo feature `portable` selects it on Linux too, for tests.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(test, allow(dead_code, reason = "Linux compiles it for its own tests"))]
mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use self::portable::*;
