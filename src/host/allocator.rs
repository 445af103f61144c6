//! Settings of glibc's allocator, whose defaults keep much more memory than an agent uses.

/// Larger than a request or a batch of log entries usually is.
#[cfg(target_env = "gnu")]
const MAPPED_FROM_BYTES: libc::c_int = 512 << 10;
#[cfg(target_env = "gnu")]
const ARENAS_MAX: libc::c_int = 2;

/// Call it before the first thread starts.
///
/// - Each large allocation gets its own mapping, which occupies memory only where it is written. By default, glibc stops doing
///   that once such an allocation has been freed, and then clears and keeps megabytes for sled's sparse tables and buffers.
/// - Threads share a few arenas. By default there are eight per core. Each grows to its own peak, because the runtime's work
///   moves between threads.
pub(crate) fn limit_unused_memory() {
    // SAFETY: the calls only set parameters, under the allocator's lock.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_FROM_BYTES);
        libc::mallopt(libc::M_ARENA_MAX, ARENAS_MAX);
    }
}
