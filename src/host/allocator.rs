//! Settings of the C library's allocator.

/// Larger than a request or a batch of log entries usually is.
#[cfg(target_env = "gnu")]
const MAPPED_FROM_BYTES: libc::c_int = 512 << 10;

/// Gives each large allocation its own mapping, which occupies memory only where it is written and ends when it is freed.
///
/// By default, glibc stops doing that once such an allocation has been freed. It then clears and keeps megabytes for sled's
/// sparse tables and buffers.
pub(crate) fn map_large_allocations() {
    // SAFETY: the call only sets a parameter, under the allocator's lock.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_FROM_BYTES);
    }
}
