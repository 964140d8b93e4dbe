//! Network namespaces for the tests that change links, addresses and routes, or open raw sockets.
//!
//! These tests need root, so they are marked `#[ignore]`, and the gate runs them. Each moves only its own thread into a
//! new namespace. The threads and programs that it starts afterwards inherit that, so it must use a single-threaded
//! runtime. The kernel removes the namespace when they have ended.

#![expect(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs::{self, File};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::process::Command;
use std::sync::{RwLock, RwLockWriteGuard};
use std::time::Duration;

use rustix::thread::{CapabilitySet, LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use rustix::time::{ClockId, clock_gettime};
use tokio::net::TcpSocket;

/// The timeout for immediate events, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Is held for reading while any test runs a program.
static PROGRAMS: RwLock<()> = RwLock::new(());

/// Moves this thread into a new network namespace, which has only the loopback interface.
pub fn isolate() {
    #[expect(deprecated, reason = "only unsharing descriptors is unsound; the replacement is an unsafe function")]
    rustix::thread::unshare(UnshareFlags::NEWNET).expect("the test needs root");
    block_child_signals();
    // A new namespace copies some of the host's settings.
    for scope in ["all", "default"] {
        sysctl(&format!("ipv4/conf/{scope}/rp_filter"), "0");
        sysctl(&format!("ipv4/conf/{scope}/arp_ignore"), "0");
        sysctl(&format!("ipv6/conf/{scope}/accept_dad"), "0");
        sysctl(&format!("ipv6/conf/{scope}/accept_ra"), "0");
    }
    ip("link set lo up");
}

/// A program that ends while another test is still starting it sends its SIGCHLD to any thread. There, a read with a
/// timeout would fail with EINTR, although the signal has no handler.
#[expect(unsafe_code, reason = "rustix has no safe function for the signal mask")]
fn block_child_signals() {
    let mut signals = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initializes the set before the other calls read it.
    let rc = unsafe {
        libc::sigemptyset(signals.as_mut_ptr());
        libc::sigaddset(signals.as_mut_ptr(), libc::SIGCHLD);
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut())
    };
    assert_eq!(rc, 0);
}

/// Takes a capability from this thread and the threads that it starts, or gives it back.
pub fn set_capability(capability: CapabilitySet, is_effective: bool) {
    let mut sets = rustix::thread::capabilities(None).unwrap();
    sets.effective.set(capability, is_effective);
    rustix::thread::set_capabilities(None, sets).unwrap();
}

/// Makes `socket` fail as it does without free descriptors, in this thread and in all that it starts afterwards.
pub fn exhaust_sockets() {
    fail_system_call(libc::SYS_socket);
}

/// The same for timers.
pub fn exhaust_timers() {
    fail_system_call(libc::SYS_timerfd_create);
}

/// A resource limit would affect the other tests too.
#[expect(unsafe_code, reason = "seccomp has no safe wrapper")]
fn fail_system_call(number: libc::c_long) {
    let instruction = |code: u32, jf, k| libc::sock_filter { code: code.try_into().unwrap(), jt: 0, jf, k };
    let mut filter = [
        // The number of the system call is at offset 0.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, number.try_into().unwrap()),
        instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::EMFILE.unsigned_abs()),
        instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len().try_into().unwrap(), filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: `program` and its instructions outlive the call, and the kernel copies them.
    let rc = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    assert_eq!(rc, 0, "{}", std::io::Error::last_os_error());
}

/// Does something in a thread of its own, so that it can restrict that. The thread may use this one's runtime.
pub fn in_other_thread<T: Send>(action: impl FnOnce() -> T + Send) -> T {
    let runtime = tokio::runtime::Handle::current();
    let in_runtime = || {
        let _entered = runtime.enter();
        action()
    };
    std::thread::scope(|scope| scope.spawn(in_runtime).join().unwrap())
}

/// A loopback address that refuses connections for as long as the socket exists. The port of a closed listener would
/// not do: another test may take it, or have a copy of the listener in a child process.
pub fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Writes a setting below `/proc/sys/net`.
pub fn sysctl(path: &str, value: &str) {
    fs::write(format!("/proc/sys/net/{path}"), value).unwrap();
}

/// Runs a program that must succeed, and returns its output.
pub fn run(program: &str, arguments: &str) -> String {
    let _running = PROGRAMS.read().unwrap();
    let output = Command::new(program).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{program} {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Keeps all tests from running programs. A new child process briefly has a copy of every socket, so only then does
/// closing a socket free its address at once.
pub fn pause_programs() -> RwLockWriteGuard<'static, ()> {
    PROGRAMS.write().unwrap()
}

pub fn ip(arguments: &str) -> String {
    run("ip", arguments)
}

/// Awaits an event that must come.
pub async fn expect<T>(what: &str, event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, event).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Polls for a state of the kernel.
pub async fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let polling = async {
        while !is_reached() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    expect(what, polling).await;
}

/// Fails if a task in this thread spins. It measures CPU time and wakeups, so a busy machine cannot make it fail.
pub async fn expect_idle() {
    const PERIOD: Duration = Duration::from_secs(1);
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let wakeups = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
    let (time_before, wakeups_before) = (cpu_time(), wakeups());
    tokio::time::sleep(PERIOD).await;
    let used = cpu_time() - time_before;
    assert!(used < PERIOD / 10, "the tasks have used {used:?} in {PERIOD:?}");
    let count = wakeups() - wakeups_before;
    assert!(count < 100, "the tasks have woken {count} times in {PERIOD:?}");
}

/// Another host, to which this thread's namespace can be cabled.
pub struct Neighbor(File);

impl Neighbor {
    #[expect(clippy::new_without_default, reason = "it creates a namespace, which is no default value")]
    pub fn new() -> Self {
        let thread = std::thread::spawn(|| {
            isolate();
            own_namespace()
        });
        Self(thread.join().unwrap())
    }

    /// Does something in its namespace. A socket stays in the namespace in which it was opened.
    pub fn enter<T>(&self, action: impl FnOnce() -> T) -> T {
        let home = own_namespace();
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let result = action();
        move_into_link_name_space(home.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        result
    }

    pub fn ip(&self, arguments: &str) -> String {
        self.enter(|| ip(arguments))
    }

    /// The name of its namespace for `ip`.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Adds a link that has this name at both ends, and waits until it works. This end is `fe80::1`, and the
    /// neighbor's `fe80::2`.
    pub async fn cable(&self, name: &str) {
        ip(&format!("link add {name} type veth peer name {name} netns {}", self.path()));
        let set_up = |address| {
            ip(&format!("link set {name} addrgenmode none"));
            ip(&format!("link set {name} up"));
            ip(&format!("address add {address}/64 dev {name} nodad"));
        };
        set_up("fe80::1");
        self.enter(|| set_up("fe80::2"));
        until("the link to be up", || is_up(name) && self.enter(|| is_up(name))).await;
    }
}

/// Whether the kernel has noticed the link's carrier, after which it sends packets on it.
pub fn is_up(name: &str) -> bool {
    ip(&format!("link show {name}")).contains("state UP")
        && ip(&format!("-6 route show table local dev {name}")).contains("ff00::/8")
}

fn own_namespace() -> File {
    File::open("/proc/thread-self/ns/net").unwrap()
}
