//! Scenarios 34 and 35: TCP-MD5 password rotation, including the procedure that avoids an outage.
//!
//! vipcast reads the password from a mounted file. An established session keeps its password, so a change of the file
//! stays pending until the next connection.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::events::event;
use crate::expect::{MountedFile, SessionWatch, expect_not_logged, peer_name, print_timing};
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

// The passwords in the order of their use.
const FIRST_PASSWORD: &str = "first-word";
const SECOND_PASSWORD: &str = "second-word";
const THIRD_PASSWORD: &str = "third-word";
const FOURTH_PASSWORD: &str = "fourth-word";
const PASSWORDS: [&str; 4] = [FIRST_PASSWORD, SECOND_PASSWORD, THIRD_PASSWORD, FOURTH_PASSWORD];

/// Bound for reconnecting: one connect timeout plus the longest retry delay.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// Mounts the password file as from a Secret.
fn mount_password(host: &Host, password: &str) -> Result<MountedFile> {
    MountedFile::mount(host.file("secret"), "password", password)
}

/// A node with one router, and the password they share.
struct Peering {
    router: Rc<Router>,
    node: IpAddr,
    vipcast: Rc<Process>,
    secret: MountedFile,
}

impl Peering {
    fn start(site: &mut Site, number: u8, kind: RouterKind) -> Result<Self> {
        let node = node_address(number);
        let neighbors = vec![Neighbor { password: Some(FIRST_PASSWORD.to_owned()), ..Neighbor::new(node) }];
        let router = site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;

        let secret = mount_password(site.node(number)?, FIRST_PASSWORD)?;
        let spec = site.spec(number, &[]).flag("peerAddress", kind.address()).flag("peerAS", kind.asn());
        let vipcast = site.vipcast(number, &spec.flag("peerPassFile", secret.path().display()))?;
        router.wait_best(PREFIX, node, TIMEOUT)?;
        Ok(Self { router, node, vipcast, secret })
    }

    fn watch(&self) -> SessionWatch<'_> {
        SessionWatch::new(&self.vipcast, self.router.kind().address())
    }

    fn expect_route(&self) -> Result<()> {
        let best = self.router.best(PREFIX)?;
        ensure!(best.is_some_and(|path| path.next_hop == self.node), "{} has no route", self.router.kind());
        Ok(())
    }

    fn set_router_password(&self, password: &str) -> Result<()> {
        self.router.set_password(self.node, password)
    }
}

/// A peering that is expected to establish a new session.
struct Reconnect<'a> {
    peering: &'a Peering,
    watch: &'a SessionWatch<'a>,
    started: Duration,
}

impl Reconnect<'_> {
    fn is_complete(&self) -> bool {
        has_new_session(self.watch) && self.peering.expect_route().is_ok()
    }
}

/// Applies `action` to every peering, waits for each to have a new session and its route, and prints the time taken.
fn expect_reconnect(label: &str, peerings: &[Peering], action: impl Fn(&Peering) -> Result<()>) -> Result<()> {
    let watches: Vec<SessionWatch<'_>> = peerings.iter().map(Peering::watch).collect();
    let mut reconnects = Vec::new();
    for (peering, watch) in peerings.iter().zip(&watches) {
        let started = clock::now();
        action(peering)?;
        reconnects.push(Reconnect { peering, watch, started });
    }

    // Each poll removes the peerings that have recovered, so that each gets its own time.
    wait::until(&format!("new sessions after: {label}"), RECONNECT_TIMEOUT, || {
        for Reconnect { peering, started, .. } in reconnects.extract_if(.., |reconnect| reconnect.is_complete()) {
            print_timing(&format!("{label} to the route back in {}", peering.router.kind()), clock::since(started));
        }

        let kinds: Vec<RouterKind> = reconnects.iter().map(|reconnect| reconnect.peering.router.kind()).collect();
        ensure!(kinds.is_empty(), "still waiting for {kinds:?}");
        Ok(())
    })
}

/// Rotates the password in each order of file and router, on three routers at once.
pub(super) fn each_order(site: &mut Site) -> Result<()> {
    let mut peerings = Vec::new();
    for (number, kind) in (1..).zip([RouterKind::Bird, RouterKind::Frr, RouterKind::Openbgpd]) {
        peerings.push(Peering::start(site, number, kind)?);
    }

    expect_reconnect("file and router changed at once", &peerings, |peering| {
        peering.secret.write(SECOND_PASSWORD)?;
        peering.set_router_password(SECOND_PASSWORD)
    })?;

    // OpenBGPD keeps its session when its password changes, and refuses a peer for 30 s after two closed sessions.
    peerings.retain(|peering| peering.router.kind() != RouterKind::Openbgpd);
    rotate_file_first(&peerings)?;
    rotate_router_first(&peerings)?;
    expect_invalid_content_ignored(&peerings)?;
    peerings.iter().try_for_each(|peering| expect_not_logged(&peering.vipcast, &PASSWORDS))
}

/// The session continues with the old password until the router gets the new one.
fn rotate_file_first(peerings: &[Peering]) -> Result<()> {
    let watches: Vec<SessionWatch<'_>> = peerings.iter().map(Peering::watch).collect();
    let marks: Vec<u64> = peerings.iter().map(|peering| peering.vipcast.log().mark()).collect();

    // Include the trailing newline that `echo` would write.
    for peering in peerings {
        peering.secret.write(format!("{THIRD_PASSWORD}\n"))?;
    }

    for ((peering, watch), mark) in peerings.iter().zip(&watches).zip(marks) {
        peering.vipcast.wait_log_since(mark, &event("password_file_changed").mentions("line break"), TIMEOUT)?;
        peering.vipcast.wait_log_since(mark, &event("password_pending"), TIMEOUT)?;
        watch.expect_unchanged()?;
        peering.expect_route()?;
    }

    expect_reconnect("file changed long before, router changed", peerings, |peering| {
        peering.set_router_password(THIRD_PASSWORD)
    })
}

/// The router closes the session, and attempts with the old password time out until the file changes.
fn rotate_router_first(peerings: &[Peering]) -> Result<()> {
    let watched_peerings: Vec<_> = peerings.iter().map(|peering| (peering, peering.watch())).collect();
    for peering in peerings {
        peering.set_router_password(FOURTH_PASSWORD)?;
    }

    for (peering, watch) in watched_peerings {
        wait::until("an attempt with the former password to fail", TIMEOUT, || {
            let failure = watch.changes().into_iter().find(|line| line.contains("to=Idle") && line.contains("MD5"));
            failure.context("no attempt has failed").map(drop)
        })?;
        peering.router.wait_gone(PREFIX, None, TIMEOUT)?;
    }

    expect_reconnect("router changed before, file changed", peerings, |peering| peering.secret.write(FOURTH_PASSWORD))
}

/// Invalid content is reported and ignored. Restoring the current password does not reset the session.
fn expect_invalid_content_ignored(peerings: &[Peering]) -> Result<()> {
    let peering = peerings.first().context("no peering")?;

    let watch = peering.watch();
    let mark = peering.vipcast.log().mark();
    // TCP-MD5 keys have at most 80 bytes.
    let oversized_key = [b'x'; 81];
    // Each content, and a part of the reason that must be logged for it.
    let cases: [(&[u8], &str); 4] =
        [(b"\n", "empty"), (b"fourth\0word", "NUL"), (&oversized_key, "81 bytes"), (b"\xff", "UTF-8")];
    for (content, reason) in cases {
        peering.secret.write(content)?;
        peering.vipcast.wait_log_since(mark, &event("password_file_invalid").field_has("reason", reason), TIMEOUT)?;
    }

    let restored_mark = peering.vipcast.log().mark();
    peering.secret.write(FOURTH_PASSWORD)?;
    peering.vipcast.wait_log_since(restored_mark, &event("password_file_changed"), TIMEOUT)?;
    watch.expect_unchanged()?;
    peering.expect_route()
}

/// Rotates one Secret for two routers: first the file, then each router while the other's session is up.
pub(super) fn one_after_the_other(site: &mut Site) -> Result<()> {
    const KINDS: [RouterKind; 2] = [RouterKind::Bird, RouterKind::Frr];
    let node = node_address(1);
    let neighbors = vec![Neighbor { password: Some(FIRST_PASSWORD.to_owned()), ..Neighbor::new(node) }];
    let mut routers = Vec::new();
    for kind in KINDS {
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?);
    }

    let secret = mount_password(site.node(1)?, FIRST_PASSWORD)?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = site.spec(1, &peers).flag("bgpPeerOptions", format!("*;password-file={}", secret.path().display()));
    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }

    // The file changes first. Both sessions continue with the old password.
    let watches: Vec<SessionWatch<'_>> = KINDS.map(|kind| SessionWatch::new(&vipcast, kind.address())).into();
    let mark = vipcast.log().mark();
    secret.write(SECOND_PASSWORD)?;
    for kind in KINDS {
        let pending_event = event("password_pending").field("peer", peer_name(kind.address()));
        vipcast.wait_log_since(mark, &pending_event, TIMEOUT)?;
    }

    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    for (router, watch) in routers.iter().zip(&watches) {
        rotate_router(router, watch, &routers)?;
    }

    expect_not_logged(&vipcast, &PASSWORDS)
}

/// Gives one router the new password, and waits for its new session. One of `all_routers` must have the route
/// throughout.
fn rotate_router(router: &Router, watch: &SessionWatch<'_>, all_routers: &[Rc<Router>]) -> Result<()> {
    let kind = router.kind();
    let start = clock::now();
    let mut lost_at = None;
    router.set_password(node_address(1), SECOND_PASSWORD)?;

    wait::until(&format!("{kind} to re-establish the session"), TIMEOUT, || {
        // An outage of the VIP is final, so it ends the wait.
        let routes_present: Vec<bool> = all_routers.iter().map(|other| has_route(other)).collect::<Result<_>>()?;
        if !routes_present.contains(&true) {
            return Err(wait::Fatal("no router has a route".to_owned()).into());
        }

        let has_recovered = has_route(router)?;
        if !has_recovered {
            lost_at.get_or_insert_with(clock::now);
        }
        ensure!(has_recovered && has_new_session(watch), "no new session with a route yet");
        Ok(())
    })?;

    print_timing(&format!("new password at {kind} to its route by the new session"), clock::since(start));
    // A short loss of the route may fall between two polls.
    if let Some(lost_at) = lost_at {
        print_timing(&format!("of that, {kind} had no route for"), clock::since(lost_at));
    }
    Ok(())
}

fn has_new_session(watch: &SessionWatch<'_>) -> bool {
    watch.changes().iter().any(|line| line.contains("to=Established"))
}

fn has_route(router: &Router) -> Result<bool> {
    Ok(router.best(PREFIX)?.is_some())
}
