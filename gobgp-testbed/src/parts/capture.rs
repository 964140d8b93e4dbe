//! Captures traffic with tcpdump and parses it into timestamped BGP messages.

mod bgp;
mod datagram;
pub(super) mod headers;
mod pcap;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;
use crate::lab::Net;
use crate::outcome::SetupFailed;
use crate::parts::router::BGP_PORT;
use crate::process::Process;
use crate::{clock, wait};

use bgp::Reassembler;
pub use datagram::Datagram;
use headers::Segment;
use headers::tcp::{self, ACK, SYN};
use pcap::frames;

/// How long tcpdump may take to open its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The type of a captured event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// TCP SYN.
    Syn,
    /// TCP FIN.
    Fin,
    /// TCP RST.
    Reset,
    /// OPEN.
    Open,
    /// An UPDATE that advertises routes.
    Announce,
    /// An UPDATE that only withdraws.
    Withdraw,
    /// An empty UPDATE: End-of-RIB.
    EndOfRib,
    /// NOTIFICATION: code and subcode.
    Notification(u8, u8),
    /// KEEPALIVE.
    Keepalive,
    /// Any other message, with its type.
    Other(u8),
}

/// A captured event with its time and endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapturedEvent {
    /// When its last byte was captured, on the clock of [`clock::now`].
    pub at: Duration,
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The event.
    pub kind: EventKind,
}

/// A whole message, header included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapturedMessage {
    /// When its last byte was captured, on the clock of [`clock::now`].
    pub at: Duration,
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The message.
    pub bytes: Vec<u8>,
}

/// A TCP segment, header included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The segment.
    pub bytes: Vec<u8>,
}

impl Packet {
    fn from_segment(segment: &Segment<'_>) -> Self {
        Self { from: segment.from.ip(), to: segment.to.ip(), bytes: segment.bytes.to_vec() }
    }

    /// Whether it is a SYN without ACK.
    #[must_use]
    pub fn is_syn(&self) -> bool {
        self.bytes.get(tcp::FLAGS).is_some_and(|flags| flags & (SYN | ACK) == SYN)
    }

    /// Whether it is a SYN-ACK.
    #[must_use]
    pub fn is_syn_ack(&self) -> bool {
        self.bytes.get(tcp::FLAGS).is_some_and(|flags| flags & (SYN | ACK) == SYN | ACK)
    }

    /// Whether it has a payload.
    #[must_use]
    pub fn has_data(&self) -> bool {
        tcp::header_len(&self.bytes).is_some_and(|header_len| header_len < self.bytes.len())
    }
}

/// A capture in progress.
#[derive(Debug)]
pub struct Capture {
    /// tcpdump, which stops when the capture is dropped.
    _process: Process,
    file: PathBuf,
}

impl Capture {
    /// Starts tcpdump on a host's interface in `net`, and waits until it is listening.
    ///
    /// # Errors
    /// If tcpdump is missing or does not start.
    pub fn start(host: &Host, net: Net) -> Result<Self> {
        Self::with_filter(host, net, &format!("tcp port {BGP_PORT}"))
    }

    /// Starts a capture with this tcpdump filter. This module parses TCP, and [`Capture::datagrams`] UDP. For other
    /// protocols, read [`Capture::file`].
    ///
    /// # Errors
    /// If tcpdump is missing, does not start or rejects the filter.
    pub fn with_filter(host: &Host, net: Net, filter: &str) -> Result<Self> {
        Self::on_device(host, net.device(), filter)
    }

    /// Captures on all current and future devices of a host. The frames have no Ethernet header, so only
    /// [`Capture::file`] is usable.
    ///
    /// # Errors
    /// As [`Capture::with_filter`].
    pub fn on_all_devices(host: &Host, filter: &str) -> Result<Self> {
        Self::on_device(host, "any", filter)
    }

    /// Starts tcpdump on a device, and waits until it is listening.
    fn on_device(host: &Host, device: &str, filter: &str) -> Result<Self> {
        let file = host.file("bgp.pcap");
        let process = host.spawn("tcpdump", Path::new("tcpdump"), |command| {
            // The file is read while it grows, so tcpdump must write each packet at once. It stays root to write there.
            command.args(["-i", device, "-U", "--immediate-mode", "--time-stamp-precision=nano", "-Z", "root"]);
            command.arg("-w").arg(&file).arg(filter);
        })?;
        process.log().wait_line(process.start_offset(), &["listening on"], START_TIMEOUT).context(SetupFailed)?;
        Ok(Self { _process: process, file })
    }

    /// All events since the start, oldest first.
    ///
    /// # Errors
    /// If the capture file is invalid.
    pub fn events(&self) -> Result<Vec<CapturedEvent>> {
        Ok(self.reassemble()?.events)
    }

    /// All messages since the start, oldest first.
    ///
    /// # Errors
    /// As [`Capture::events`].
    pub fn messages(&self) -> Result<Vec<CapturedMessage>> {
        Ok(self.reassemble()?.messages)
    }

    /// All TCP segments since the start, oldest first.
    ///
    /// # Errors
    /// As [`Capture::events`].
    pub fn packets(&self) -> Result<Vec<Packet>> {
        let file = self.read_file()?;
        let segments = frames(&file)?.into_iter().filter_map(|(_, frame)| Segment::parse(frame));
        Ok(segments.map(|segment| Packet::from_segment(&segment)).collect())
    }

    /// The file that tcpdump writes.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    fn read_file(&self) -> Result<Vec<u8>> {
        std::fs::read(&self.file).with_context(|| format!("failed to read {}", self.file.display()))
    }

    fn reassemble(&self) -> Result<Reassembler> {
        let mut reassembler = Reassembler::default();
        for (timestamp, frame) in frames(&self.read_file()?)? {
            reassembler.add_frame(clock::from_wall(timestamp), frame);
        }
        Ok(reassembler)
    }

    /// Waits for the first matching event after `from`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait(
        &self,
        description: &str,
        from: Duration,
        within: Duration,
        matches: impl Fn(&CapturedEvent) -> bool,
    ) -> Result<CapturedEvent> {
        wait::until(&format!("{description} on the wire"), within, || {
            let events = self.events()?;
            let first_match = events.iter().find(|event| event.at >= from && matches(event));
            first_match.copied().with_context(|| format!("{events:?}"))
        })
    }
}
