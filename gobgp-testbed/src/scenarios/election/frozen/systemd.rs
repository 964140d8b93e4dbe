//! The notifications that vipcast sends to systemd's socket (`sd_notify`).

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::HANG_SIGNAL;
use crate::events::event;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The unit's `WatchdogSec`, which systemd passes in `WATCHDOG_USEC`.
const WATCHDOG_PERIOD: Duration = Duration::from_millis(300);

/// systemd receives the ready, watchdog and stopping notifications. A hung process sends none, so systemd restarts it.
pub(crate) fn supervised(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let path = site.node(1)?.file("notify.sock");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(TIMEOUT))?;

    let spec =
        site.spec(1, &[&gobgpd]).env("NOTIFY_SOCKET", path.display()).env("WATCHDOG_USEC", WATCHDOG_PERIOD.as_micros());
    let vipcast = site.vipcast(1, &spec)?;
    let initial = [receive(&socket)?, receive(&socket)?, receive(&socket)?];
    ensure!(initial == ["READY=1", "WATCHDOG=1", "WATCHDOG=1"], "systemd received {initial:?}");
    vipcast.wait_log(&event("route_advertised"), TIMEOUT)?;

    // Watchdog notifications stop when the runtime hangs.
    vipcast.signal(HANG_SIGNAL)?;
    vipcast.wait_log(&event("fault_hang"), TIMEOUT)?;
    socket.set_read_timeout(Some(WATCHDOG_PERIOD * 2))?;

    // Notifications sent before the hang may still be queued.
    wait::until("notifications to systemd to stop", TIMEOUT, || match receive(&socket) {
        Ok(notification) => bail!("systemd still received {notification}"),
        Err(_) => vipcast.alive(),
    })?;

    // Restart the process, as systemd would, and shut it down.
    vipcast.kill();
    let vipcast = site.vipcast(1, &spec)?;
    wait_notification(&socket, "READY=1")?;
    vipcast.term()?;
    wait_notification(&socket, "STOPPING=1")?;
    vipcast.wait_exit(TIMEOUT).map(drop)
}

/// The next notification on systemd's socket.
fn receive(socket: &UnixDatagram) -> Result<String> {
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).context("systemd received no notification")?;
    let message = String::from_utf8_lossy(buffer.get(..length).unwrap_or_default());
    Ok(message.trim_end().to_owned())
}

fn wait_notification(socket: &UnixDatagram, expected: &str) -> Result<()> {
    wait::until(&format!("systemd to receive {expected}"), TIMEOUT, || {
        let notification = receive(socket)?;
        ensure!(notification == expected, "it received {notification}");
        Ok(())
    })
}
