//! Parses the text output of `birdc`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::parts::router::{BgpPath, Origin, Session};
use crate::parts::{bfd, communities};

/// Parses `<shown> of <routes> routes for <networks> networks`.
pub(super) fn parse_count(output: &str) -> Result<usize> {
    let summary = output.lines().find_map(|line| line.split_once(" of "));
    let (count, _) = summary.with_context(|| format!("birdc printed {output:?}"))?;
    Ok(count.trim().parse()?)
}

/// Parses the output of `show route all`.
///
/// Each path has a heading, `<prefix> unicast [peer0 time] * (100) [AS65000i]`, followed by lines of
/// `BGP.<attribute>: <value>`, or `bgp_<attribute>` in BIRD 3. Only the first heading has the prefix.
/// Routes from other protocols are skipped.
pub(super) fn parse_paths(output: &str, prefix: &str) -> Result<Vec<BgpPath>> {
    let mut paths: Vec<BgpPath> = Vec::new();
    let mut is_best = false;
    let mut current_prefix = "";
    for line in output.lines() {
        if let Some(heading) = PathHeading::parse(line) {
            current_prefix = heading.prefix.unwrap_or(current_prefix);
            is_best = heading.is_best;
        }
        // `show route for` falls back to a shorter prefix that covers the requested one.
        if current_prefix != prefix {
            continue;
        }

        let Some((name, value)) = line.trim().split_once(':') else { continue };
        let value = value.trim();
        let Some(name) = name.strip_prefix("BGP.").or(name.strip_prefix("bgp_")) else { continue };
        // The origin is the first attribute of every BGP route.
        if name == "origin" {
            let origin = Origin::from_name(value)?;
            paths.push(BgpPath { best: is_best, ..path_without_attributes(prefix, origin) });
        }
        if let Some(path) = paths.last_mut() {
            apply_attribute(path, name, value).with_context(|| format!("birdc printed {line:?}"))?;
        }
    }
    Ok(paths)
}

/// The first line of a path in the output of `show route all`.
struct PathHeading<'a> {
    /// `None` if it is another path to the previous prefix.
    prefix: Option<&'a str>,
    is_best: bool,
}

impl<'a> PathHeading<'a> {
    /// Returns `None` for any other line.
    fn parse(line: &'a str) -> Option<Self> {
        let (before_protocol, rest) = line.split_once(" [")?;
        let (_protocol, flags) = rest.split_once(']')?;
        let prefix = before_protocol.split_whitespace().next().filter(|token| token.contains('/'));
        Some(Self { prefix, is_best: flags.trim_start().starts_with('*') })
    }
}

/// A path for [`apply_attribute`] to fill in. Its next hop is a placeholder until the line `BGP.next_hop`.
fn path_without_attributes(prefix: &str, origin: Origin) -> BgpPath {
    BgpPath {
        prefix: prefix.to_owned(),
        next_hop: IpAddr::from([0, 0, 0, 0]),
        as_path: Vec::new(),
        origin,
        med: None,
        local_pref: None,
        communities: BTreeSet::new(),
        best: false,
    }
}

/// Sets one attribute of a path. Attributes that [`BgpPath`] does not have are ignored.
fn apply_attribute(path: &mut BgpPath, name: &str, value: &str) -> Result<()> {
    match name {
        "as_path" | "path" => path.as_path = value.split_whitespace().map(str::parse).collect::<Result<_, _>>()?,
        // BIRD prints the global address, then the link-local one. `::` means that one is absent.
        "next_hop" => {
            let next_hop = value.split_whitespace().find(|token| *token != "::");
            path.next_hop = next_hop.unwrap_or_default().parse()?;
        }
        "med" => path.med = Some(value.parse()?),
        "local_pref" => path.local_pref = Some(value.parse()?),
        "community" | "ext_community" | "large_community" => {
            path.communities.extend(communities::from_bird(value)?);
        }
        _ => {}
    }
    Ok(())
}

/// The heading of the session with `peer`, from the output of `show protocols all`.
pub(super) fn parse_session_marker(output: &str, peer: IpAddr) -> Result<String> {
    let mut heading = None;
    for line in output.lines() {
        if line.starts_with("peer") {
            heading = Some(line);
        }
        if line.trim() == format!("Neighbor address: {peer}") {
            let heading = heading.context("a neighbor without its protocol")?;
            return truncate_time_to_tenths(heading);
        }
    }
    bail!("BIRD has no neighbor {peer}: {output}")
}

/// Shortens the time in a heading such as `peer0 BGP --- up 16:04:12.345 Established`.
///
/// BIRD converts the time again for each query, so its milliseconds vary even if the session is unchanged.
fn truncate_time_to_tenths(heading: &str) -> Result<String> {
    let (up_to_seconds, rest) = heading.split_once('.').context("a heading without a time")?;
    let (fraction, state) = rest.split_once(' ').unwrap_or((rest, ""));
    Ok(format!("{up_to_seconds}.{fraction:.1} {state}"))
}

/// Parses the output of `show protocols all`, in which a session's state precedes its neighbor's address.
pub(super) fn parse_sessions(output: &str) -> Result<Vec<Session>> {
    let mut sessions: Vec<Session> = Vec::new();
    let mut state = String::new();
    for line in output.lines() {
        let Some((name, value)) = line.trim().split_once(':') else { continue };
        let value = value.trim();
        match name {
            "BGP state" => value.clone_into(&mut state),
            "Neighbor address" => {
                // A link-local address is followed by `%interface`.
                let address = value.split('%').next().unwrap_or_default();
                sessions.push(Session {
                    peer: address.parse().with_context(|| format!("birdc printed {line:?}"))?,
                    established: state == "Established",
                    state: state.clone(),
                    last_error: String::new(),
                });
            }
            "Last error" => {
                if let Some(session) = sessions.last_mut() {
                    value.clone_into(&mut session.last_error);
                }
            }
            _ => {}
        }
    }
    Ok(sessions)
}

/// Parses lines of `address interface state since interval timeout`. The last two are in seconds.
pub(super) fn parse_bfd_sessions(output: &str) -> Result<Vec<bfd::Session>> {
    let mut sessions = Vec::new();
    for line in output.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [peer, _, state, _, interval, timeout] = columns.as_slice() else { continue };
        // The column titles are not an address.
        let Ok(peer) = peer.parse() else { continue };
        let interval = interval.parse().with_context(|| format!("birdc printed {line:?}"))?;
        let timeout = timeout.parse().with_context(|| format!("birdc printed {line:?}"))?;
        sessions.push(bfd::Session {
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
    fn parses_bird_2_0_12_paths() {
        let output = "BIRD 2.0.12 ready.\nTable master4:\n\
            10.88.0.40/32        unicast [peer1 10:11:21.543] * (100) [AS65000i]\n\tvia 10.77.0.12 on data0\n\
            \tType: BGP univ\n\tBGP.origin: IGP\n\tBGP.as_path: 65000\n\tBGP.next_hop: 10.77.0.12\n\tBGP.med: 7\n\
            \tBGP.local_pref: 100\n\tBGP.community: (65000,1) (65000,2)\n\tBGP.ext_community: (rt, 65000, 1)\n\
            \tBGP.large_community: (65000, 1, 2)\n\
            \x20                    unicast [peer0 10:11:20.1] (100) [AS65000i]\n\tvia 10.77.0.11 on data0\n\
            \tType: BGP univ\n\tBGP.origin: IGP\n\tBGP.as_path: 65000\n\tBGP.next_hop: 10.77.0.11\n\tBGP.local_pref: 100\n";
        let other_path = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: IpAddr::from([10, 77, 0, 11]),
            as_path: vec![65000],
            origin: Origin::Igp,
            med: None,
            local_pref: Some(100),
            communities: BTreeSet::new(),
            best: false,
        };
        let best_path = BgpPath {
            next_hop: IpAddr::from([10, 77, 0, 12]),
            med: Some(7),
            communities: ["65000:1", "65000:1:2", "65000:2", "rt:65000:1"].map(str::to_owned).into(),
            best: true,
            ..other_path.clone()
        };
        assert_eq!(parse_paths(output, "10.88.0.40/32").unwrap(), [best_path, other_path]);
    }

    #[test]
    fn parses_session_and_last_error() {
        let output = "Name       Proto      Table      State  Since         Info\n\
            peer0      BGP        ---        start  10:11:21.543  Passive       Received: Administrative shutdown\n\
            \x20 BGP state:          Passive\n    Neighbor address: 10.77.0.11\n    Neighbor AS:      65000\n\
            \x20   Last error:       Received: Administrative shutdown\n";
        let expected = Session {
            peer: IpAddr::from([10, 77, 0, 11]),
            established: false,
            state: "Passive".to_owned(),
            last_error: "Received: Administrative shutdown".to_owned(),
        };
        assert_eq!(parse_sessions(output).unwrap(), vec![expected]);
    }

    #[test]
    fn parses_bird_2_0_12_bfd_sessions() {
        let output = "BIRD 2.0.12 ready.\nbfd1:\n\
            IP address                Interface  State      Since         Interval  Timeout\n\
            10.77.0.11                data0      Up         13:40:11.101    0.050    0.150\n\
            fd77::11                  data0      Down       13:40:11.101    1.000    0.000\n";
        let session = |peer: &str, state: &str, interval, timeout| bfd::Session {
            peer: peer.parse().unwrap(),
            state: state.to_owned(),
            interval: Duration::from_millis(interval),
            detection_time: Duration::from_millis(timeout),
        };
        let expected = vec![session("10.77.0.11", "Up", 50, 150), session("fd77::11", "Down", 1000, 0)];
        assert_eq!(parse_bfd_sessions(output).unwrap(), expected);
    }
}
