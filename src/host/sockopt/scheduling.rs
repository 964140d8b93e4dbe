//! Real-time scheduling of a thread (sched(7)).

use std::io;

/// Gives the calling thread the lowest SCHED_RR priority, so that it preempts all non-real-time threads. Child threads
/// and processes do not inherit the policy.
///
/// # Errors
/// Returns the OS error, which is `PermissionDenied` without CAP_SYS_NICE or a sufficient RLIMIT_RTPRIO.
pub fn set_realtime_priority() -> io::Result<()> {
    const THIS_THREAD: libc::c_long = 0;
    // A `struct sched_param`: the lowest of the real-time priorities.
    let lowest: libc::c_int = 1;
    // Use the raw system call, because musl's wrapper always fails.
    // SAFETY: the last argument points to a `struct sched_param` (a single int) that outlives the call. The kernel
    // copies it.
    let rc = unsafe {
        libc::syscall(
            libc::SYS_sched_setscheduler,
            THIS_THREAD,
            libc::c_long::from(libc::SCHED_RR | libc::SCHED_RESET_ON_FORK),
            &raw const lowest,
        )
    };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
