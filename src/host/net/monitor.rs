//! Reports when another program removes kernel state that vipcast maintains.
//!
//! A socket filter discards vipcast's own changes and unrelated routes, so a full routing table causes no wakeups. The
//! reports are rate limited, so a program that keeps removing the state causes no busy loop.

pub(super) mod filter;
mod rate_limit;
mod subject;

use std::io;
use std::time::Duration;

use futures::future::select_all;
use rtnetlink::packet_core::NetlinkBuffer;
use socket2::{SockRef, Socket};
use tokio::io::unix::AsyncFd;

use self::rate_limit::RateLimit;
use self::subject::Subscription;
use super::netlink::skip_message;
use super::packet_socket::register;
use crate::base::clock::{now, sleep_until};
use crate::base::time::{Instant, LogThrottle};

pub(crate) use self::subject::Subject;

/// Network managers remove objects one by one. This delay lets one restoration cover them all.
const SETTLE_DELAY: Duration = Duration::from_millis(20);
/// nftables packs notifications into datagrams of at most 8 KiB, and a link takes less.
const BUFFER_SIZE: usize = 16 << 10;

/// Watches the state of one [`Subject`]. The default watches nothing.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    subject: Option<Subject>,
    listeners: Vec<Listener>,
    /// When to report a change that has been received.
    report_at: Option<Instant>,
    rate_limit: RateLimit,
    log_throttle: LogThrottle,
}

/// A netlink socket that receives the notifications of one subscription.
#[derive(Debug)]
struct Listener {
    socket: AsyncFd<Socket>,
    subscription: Subscription,
}

impl Monitor {
    /// Subscribes to the notifications. A failure is only logged, because callers also verify their state periodically.
    /// Must be called inside a tokio runtime.
    pub(crate) fn open(subject: Subject) -> Self {
        let mut monitor = Self { subject: Some(subject), ..Self::default() };
        for subscription in subject.subscriptions() {
            match Listener::open(subscription) {
                Ok(listener) => monitor.listeners.push(listener),
                Err(error) => log_failure(&error),
            }
        }
        monitor
    }

    /// Changes the subject, unless it is the current one.
    pub(crate) fn watch(&mut self, subject: Option<Subject>) {
        if subject != self.subject {
            *self = subject.map(Self::open).unwrap_or_default();
        }
    }

    /// Waits until the state has to be restored. Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        let report_at = match self.report_at {
            Some(report_at) => report_at,
            None => {
                self.receive().await;
                self.schedule_report()
            }
        };
        sleep_until(report_at).await;
        self.report_at = None;
        // The caller's restoration also covers what has arrived in the meantime.
        for listener in &self.listeners {
            listener.discard_queue();
        }
    }

    /// Waits for a notification on any socket. A socket that fails is closed; without any, this never returns.
    async fn receive(&mut self) {
        while !self.listeners.is_empty() {
            let waits = self.listeners.iter().map(|listener| Box::pin(listener.receive()));
            let (result, index, _) = select_all(waits).await;
            let Err(error) = result else { return };
            log_failure(&error);
            self.listeners.remove(index);
        }
        std::future::pending().await
    }

    /// Sets and returns the time of the next report. Warns if the rate limit postpones it.
    fn schedule_report(&mut self) -> Instant {
        let earliest = now() + SETTLE_DELAY;
        let report_at = self.rate_limit.reserve(earliest);
        let should_warn = report_at > earliest && self.log_throttle.should_log(earliest, "contested");
        if should_warn {
            tracing::warn!(
                event = "kernel_state_contested",
                "another program keeps changing routes, policy rules or interfaces that vipcast depends on; restoring \
                 them once a second. For systemd-networkd, set ManageForeignRoutingPolicyRules=no and \
                 ManageForeignRoutes=no"
            );
        }
        self.report_at = Some(report_at);
        report_at
    }
}

impl Listener {
    fn open(subscription: Subscription) -> io::Result<Self> {
        let mut netlink = rtnetlink::sys::Socket::new(subscription.protocol)?;
        netlink.set_non_blocking(true)?;
        SockRef::from(&netlink).attach_filter(&filter::accepting_foreign(&subscription.matches))?;
        netlink.bind_auto()?;
        for group in &subscription.groups {
            netlink.add_membership(*group)?;
        }
        Ok(Self { socket: register(SockRef::from(&netlink).try_clone()?)?, subscription })
    }

    /// Waits for a relevant notification, or for the loss of some.
    async fn receive(&self) -> io::Result<()> {
        loop {
            let mut ready = self.socket.readable().await?;
            // `try_io` fails only if the read would block.
            if let Ok(result) = ready.try_io(|_| self.read()) {
                match result {
                    Ok(datagram) if self.is_relevant(&datagram) => return Ok(()),
                    Ok(_) => {}
                    Err(error) if is_overrun(&error) => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
            tokio::task::yield_now().await;
        }
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut datagram = vec![0; BUFFER_SIZE];
        let length = io::Read::read(&mut self.socket.get_ref(), &mut datagram)?;
        datagram.truncate(length);
        Ok(datagram)
    }

    /// Whether any message in the datagram concerns the subscription.
    fn is_relevant(&self, mut datagram: &[u8]) -> bool {
        while let Ok(message) = NetlinkBuffer::new_checked(datagram) {
            if (self.subscription.is_relevant)(message.message_type(), message.payload()) {
                return true;
            }
            datagram = skip_message(datagram, message.length());
        }
        false
    }

    fn discard_queue(&self) {
        /// More than a receive buffer holds. The limit ends the loop under a flood.
        const MAX_DATAGRAMS: usize = 1000;
        for _ in 0..MAX_DATAGRAMS {
            // The queue is empty once a read fails. An overrun is reported once, and leaves it filled.
            let result = self.read();
            if result.is_err_and(|error| !is_overrun(&error)) {
                return;
            }
        }
    }
}

fn is_overrun(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
}

fn log_failure(error: &io::Error) {
    tracing::warn!(
        reason = %error,
        event = "kernel_watch_failed",
        "failed to watch netlink notifications; removed kernel state returns only at the next periodic check"
    );
}
