//! Configures and reads BFD on routers. FRR (bfdd) and BIRD support single-hop and multihop and serve as references.
//! gobgpd 4.8 is single-hop only and uses microseconds; `OpenBGPD` 7.7 has no BFD.

use std::fmt::Write;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::wait;

use super::bird;
use super::router::{Conf, Kind, Neighbor, Router};
use super::vty;

/// A router's BFD settings for one peer. Intervals are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bfd {
    /// The desired minimum transmit interval.
    pub tx: u16,
    /// The required minimum receive interval.
    pub rx: u16,
    /// The detection multiplier.
    pub multiplier: u8,
}

/// A BFD session as reported by the router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The peer's address.
    pub peer: IpAddr,
    /// The session state, in the router's spelling.
    pub state: String,
    /// The negotiated transmit interval.
    pub interval: Duration,
    /// The time without packets after which the router declares the session down.
    pub detection_time: Duration,
}

impl Session {
    /// Whether the session is up.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state.eq_ignore_ascii_case("up")
    }
}

impl Router {
    /// All BFD sessions. FRR and BIRD only.
    ///
    /// # Errors
    /// If the router has no BFD, or its CLI fails or prints unexpected output.
    pub fn bfd_sessions(&self) -> Result<Vec<Session>> {
        match self.kind() {
            Kind::Frr => frr_sessions(self.host()),
            Kind::Bird => bird::bfd_sessions(self.host()),
            kind => bail!("the testbed does not support BFD on {kind}"),
        }
        .with_context(|| format!("failed to read the BFD sessions of {}", self.kind()))
    }

    /// Waits until the BFD session with one peer meets a condition, and returns it.
    ///
    /// # Errors
    /// If the wait times out. The error includes the session.
    pub fn wait_bfd(
        &self,
        peer: IpAddr,
        what: &str,
        within: Duration,
        condition: impl Fn(&Session) -> bool,
    ) -> Result<Session> {
        wait::until(&format!("BFD of {} with {peer}: {what}", self.kind()), within, || {
            let sessions = self.bfd_sessions()?;
            let session = sessions.into_iter().find(|session| session.peer == peer).context("no session")?;
            ensure!(condition(&session), "{session:?}");
            Ok(session)
        })
    }

    /// Runs commands in FRR's bfdd.
    ///
    /// # Errors
    /// If the router is not FRR or rejects a command.
    pub fn configure_bfdd(&self, commands: &[&str]) -> Result<String> {
        ensure!(self.kind() == Kind::Frr, "only FRR has bfdd");
        vty::execute(self.host(), "bfdd", commands)
    }

    /// Runs commands in FRR's bgpd.
    ///
    /// # Errors
    /// If the router is not FRR or rejects a command.
    pub fn configure_bgpd(&self, commands: &[&str]) -> Result<String> {
        ensure!(self.kind() == Kind::Frr, "only FRR accepts vty commands");
        vty::execute(self.host(), "bgpd", commands)
    }
}

fn millis(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// bfdd's configuration: one profile per neighbor, named `n0`, `n1` and so on.
pub(super) fn bfdd_config(conf: &Conf) -> String {
    let mut text = "log stdout\nlog timestamp precision 3\ndebug bfd peer\nbfd\n".to_owned();
    for (index, bfd) in profiles(conf) {
        let Bfd { tx, rx, multiplier } = bfd;
        let _ = writeln!(
            text,
            " profile n{index}\n  transmit-interval {tx}\n  receive-interval {rx}\n  \
             detect-multiplier {multiplier}\n exit"
        );
    }
    text + "exit\n"
}

/// A neighbor's BFD lines in bgpd's configuration.
pub(super) fn bgpd_lines(index: usize, neighbor: &Neighbor) -> String {
    if neighbor.bfd.is_none() {
        return String::new();
    }
    let peer = format!(" neighbor {}", neighbor.address);
    format!("{peer} bfd\n{peer} bfd profile n{index}\n")
}

fn profiles(conf: &Conf) -> impl Iterator<Item = (usize, Bfd)> {
    conf.neighbors.iter().enumerate().filter_map(|(index, neighbor)| Some((index, neighbor.bfd?)))
}

/// The options of a neighbor in BIRD's configuration.
pub(super) fn bird_option(neighbor: &Neighbor) -> String {
    let mut options = String::new();
    if let Some(source) = neighbor.source {
        options += &format!("source address {source}; ");
    }
    if let Some(Bfd { tx, rx, multiplier }) = neighbor.bfd {
        options += &format!("bfd {{ min tx interval {tx} ms; min rx interval {rx} ms; multiplier {multiplier}; }};");
    }
    options
}

/// BIRD's BFD protocol, if any neighbor uses BFD.
pub(super) fn bird_protocol(conf: &Conf) -> &'static str {
    if profiles(conf).next().is_some() { "protocol bfd bfd1 { }\n" } else { "" }
}

fn frr_sessions(host: &Host) -> Result<Vec<Session>> {
    let output = vty::query(host, "bfdd", "show bfd peers json")?;
    output.as_array().into_iter().flatten().map(frr_session).collect()
}

fn frr_session(entry: &Value) -> Result<Session> {
    let number = |field: &str| {
        let number = entry.get(field).and_then(Value::as_u64);
        number.with_context(|| format!("a BFD session without {field}: {entry}"))
    };

    // RFC 5880 §6.8.4 and §6.8.7: the slower side determines each interval.
    let interval = number("transmit-interval")?.max(number("remote-receive-interval")?);
    let receive_interval = number("receive-interval")?.max(number("remote-transmit-interval")?);
    Ok(Session {
        peer: entry.text_at("/peer").parse().with_context(|| format!("a BFD session without peer: {entry}"))?,
        state: entry.text_at("/status").to_owned(),
        interval: millis(interval),
        detection_time: millis(receive_interval * number("remote-detect-multiplier")?),
    })
}

/// Parses lines of `address interface state since interval timeout`. The last two are in seconds.
pub(super) fn parse_bird(output: &str) -> Result<Vec<Session>> {
    let mut sessions = Vec::new();
    for line in output.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [peer, _, state, _, interval, timeout] = columns.as_slice() else { continue };
        let Ok(peer) = peer.parse() else { continue };
        let interval = interval.parse().with_context(|| format!("birdc printed {line:?}"))?;
        let timeout = timeout.parse().with_context(|| format!("birdc printed {line:?}"))?;
        sessions.push(Session {
            peer,
            state: (*state).to_owned(),
            interval: Duration::from_secs_f64(interval),
            detection_time: Duration::from_secs_f64(timeout),
        });
    }
    Ok(sessions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bird_2_0_12_sessions() {
        let output = "BIRD 2.0.12 ready.\nbfd1:\n\
            IP address                Interface  State      Since         Interval  Timeout\n\
            10.77.0.11                data0      Up         13:40:11.101    0.050    0.150\n\
            fd77::11                  data0      Down       13:40:11.101    1.000    0.000\n";
        let session = |peer: &str, state: &str, interval, timeout| Session {
            peer: peer.parse().unwrap(),
            state: state.to_owned(),
            interval: millis(interval),
            detection_time: millis(timeout),
        };
        let expected = vec![session("10.77.0.11", "Up", 50, 150), session("fd77::11", "Down", 1000, 0)];
        assert_eq!(parse_bird(output).unwrap(), expected);
    }

    #[test]
    fn parses_frr_8_4_session() {
        let entry = serde_json::json!({"multihop":false,"peer":"10.77.0.11","status":"up","receive-interval":50,
            "transmit-interval":50,"remote-receive-interval":100,"remote-transmit-interval":60,
            "remote-detect-multiplier":4});
        let expected = Session {
            peer: IpAddr::from([10, 77, 0, 11]),
            state: "up".to_owned(),
            interval: millis(100),
            detection_time: millis(240),
        };
        assert_eq!(frr_session(&entry).unwrap(), expected);
    }
}
