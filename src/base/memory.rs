//! Returns freed memory to the kernel.

/// Releases the allocator's free pages in the background. glibc keeps the pages between live allocations resident, for
/// example after the configuration is parsed or a list of thousands of objects is converted.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "malloc_trim has no safe wrapper")]
pub(crate) fn release() {
    // SAFETY: the function is thread-safe, takes no pointer and affects only free memory.
    tokio::task::spawn_blocking(|| unsafe { libc::malloc_trim(0) });
}

/// Other C libraries have no such call.
#[cfg(not(target_env = "gnu"))]
pub(crate) const fn release() {}
