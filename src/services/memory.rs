//! Returns freed memory to the kernel.

/// Releases the allocator's free pages. A list of thousands of objects is freed once it is converted, but glibc keeps
/// the pages between live allocations resident.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "malloc_trim has no safe wrapper")]
pub(super) fn release() {
    // SAFETY: the function is thread-safe, takes no pointer and affects only free memory.
    unsafe { libc::malloc_trim(0) };
}

/// Other C libraries have no such call.
#[cfg(not(target_env = "gnu"))]
pub(super) const fn release() {}
