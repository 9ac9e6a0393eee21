//! How a thread yields to others.

/// Gives the calling thread the lowest priority, so that it runs only when others are idle. The I/O
/// scheduler may follow that priority too. If the system refuses, the thread keeps its priority.
pub fn yield_to_others() {
    crate::os::lower_thread_priority();
}

/// Yields the core once to another thread that is waiting for it.
pub fn yield_now() {
    std::thread::yield_now();
}

/// Sleeps, to leave processor and disk to others. For work that nobody waits for.
pub fn rest(time: std::time::Duration) {
    if !time.is_zero() {
        std::thread::sleep(time);
    }
}
