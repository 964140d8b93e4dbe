//! Returns freed memory to the kernel.
//!
//! glibc keeps the free pages between live allocations resident, for example after the configuration is parsed, a list
//! of thousands of objects is converted, or their addresses have moved.

use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// A smaller change of the resident size, in pages, is not worth a release.
const MIN_CHANGE: u64 = 128;

/// Releases the allocator's free pages whenever the resident size has changed. A release is itself a change, so the
/// last one comes after the work has ended.
pub async fn release_after_changes() {
    let mut before_release: Option<u64> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let pages = resident_pages().unwrap_or_default();
        if before_release.is_none_or(|before| before.abs_diff(pages) >= MIN_CHANGE) {
            before_release = Some(pages);
            release();
        }
    }
}

fn resident_pages() -> Option<u64> {
    let sizes = std::fs::read_to_string("/proc/self/statm").ok()?;
    sizes.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "malloc_trim has no safe wrapper")]
fn release() {
    // SAFETY: the function is thread-safe, takes no pointer and affects only free memory.
    tokio::task::spawn_blocking(|| unsafe { libc::malloc_trim(0) });
}

/// Other C libraries have no such call.
#[cfg(not(target_env = "gnu"))]
const fn release() {}
