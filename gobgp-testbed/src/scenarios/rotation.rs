//! Scenarios 34 and 35: TCP-MD5 password rotation, including the procedure that avoids an outage.

use std::cell::Cell;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::{Watch, expect_not_logged, print_timing};
use crate::events::event;
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

// The passwords in the order of their use.
const FIRST: &str = "first-word";
const SECOND: &str = "second-word";
const THIRD: &str = "third-word";
const FOURTH: &str = "fourth-word";
const PASSWORDS: [&str; 4] = [FIRST, SECOND, THIRD, FOURTH];

/// Bound for reconnecting: one connect timeout plus the longest retry delay.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// A file mounted as the kubelet mounts a Secret: updates atomically swap the `..data` symlink.
struct Secret {
    dir: PathBuf,
    generation: Cell<u32>,
}

impl Secret {
    fn mount(host: &Host, content: &str) -> Result<Self> {
        let secret = Self { dir: host.file("secret"), generation: Cell::new(0) };

        // Remove what an earlier scenario left.
        let _ = fs::remove_dir_all(&secret.dir);
        fs::create_dir(&secret.dir)?;
        secret.write(content.as_bytes())?;
        symlink("..data/password", secret.file())?;
        Ok(secret)
    }

    fn file(&self) -> PathBuf {
        self.dir.join("password")
    }

    fn write(&self, content: &[u8]) -> Result<()> {
        let number = self.generation.get();
        self.generation.set(number + 1);
        let generation = format!("..{number}");
        fs::create_dir(self.dir.join(&generation))?;
        fs::write(self.dir.join(&generation).join("password"), content)?;

        let link = self.dir.join("..data_tmp");
        symlink(generation, &link)?;
        fs::rename(link, self.dir.join("..data"))?;
        Ok(())
    }
}

/// A node with one router, and the password they share.
struct Pair {
    router: Rc<Router>,
    node: IpAddr,
    vipcast: Rc<Process>,
    secret: Secret,
}

impl Pair {
    fn start(site: &mut Site, number: u8, kind: Kind) -> Result<Self> {
        let node = node_address(number);
        let neighbors = vec![Neighbor { password: Some(FIRST.to_owned()), ..Neighbor::new(node) }];
        let router = site.router(kind, Conf { neighbors, ..Conf::new(kind) })?;

        let secret = Secret::mount(site.node(number)?, FIRST)?;
        let spec = site.spec(number, &[]).flag("peerAddress", kind.address()).flag("peerAS", kind.asn());
        let vipcast = site.vipcast(number, &spec.flag("peerPassFile", secret.file().display()))?;
        router.wait_best(PREFIX, node, TIMEOUT)?;
        Ok(Self { router, node, vipcast, secret })
    }

    fn watch(&self) -> Watch<'_> {
        Watch::new(&self.vipcast, self.router.kind().address())
    }

    fn has_route(&self) -> Result<()> {
        let best = self.router.best(PREFIX)?;
        ensure!(best.is_some_and(|path| path.next_hop == self.node), "{} has no route", self.router.kind());
        Ok(())
    }

    fn set_router_password(&self, password: &str) -> Result<()> {
        self.router.set_password(self.node, password)
    }
}

/// Applies `action` to every pair, waits for each to have a new session and its route, and prints the time taken.
fn expect_reconnect(what: &str, pairs: &[Pair], action: impl Fn(&Pair) -> Result<()>) -> Result<()> {
    let watches: Vec<Watch<'_>> = pairs.iter().map(Pair::watch).collect();
    let mut pending = Vec::new();
    for (pair, watch) in pairs.iter().zip(&watches) {
        let start = clock::now();
        action(pair)?;
        pending.push((pair, watch, start));
    }

    wait::until(&format!("new sessions after: {what}"), RECONNECT_TIMEOUT, || {
        pending.retain(|(pair, watch, start)| {
            let has_recovered = has_new_session(watch) && pair.has_route().is_ok();
            if has_recovered {
                print_timing(&format!("{what} to the route back in {}", pair.router.kind()), clock::since(*start));
            }
            !has_recovered
        });
        let kinds: Vec<Kind> = pending.iter().map(|(pair, ..)| pair.router.kind()).collect();
        ensure!(kinds.is_empty(), "{kinds:?}");
        Ok(())
    })
}

pub(super) fn each_order(site: &mut Site) -> Result<()> {
    let mut pairs = Vec::new();
    for (number, kind) in (1..).zip([Kind::Bird, Kind::Frr, Kind::Openbgpd]) {
        pairs.push(Pair::start(site, number, kind)?);
    }

    expect_reconnect("file and router changed at once", &pairs, |pair| {
        pair.secret.write(SECOND.as_bytes())?;
        pair.set_router_password(SECOND)
    })?;

    // OpenBGPD keeps its session when its password changes, and refuses a peer for 30 s after two closed sessions.
    pairs.retain(|pair| pair.router.kind() != Kind::Openbgpd);
    file_first(&pairs)?;
    router_first(&pairs)?;
    invalid_content(&pairs)?;
    pairs.iter().try_for_each(|pair| expect_not_logged(&pair.vipcast, &PASSWORDS))
}

/// The session continues with the old password until the router gets the new one.
fn file_first(pairs: &[Pair]) -> Result<()> {
    let before: Vec<_> = pairs.iter().map(|pair| (pair, pair.watch(), pair.vipcast.log().mark())).collect();

    // Include the trailing newline that `echo` would write.
    for pair in pairs {
        pair.secret.write(format!("{THIRD}\n").as_bytes())?;
    }

    for (pair, watch, mark) in before {
        pair.vipcast.wait_log_since(mark, &event("password_file_changed").mentions("line break"), TIMEOUT)?;
        pair.vipcast.wait_log_since(mark, &event("password_pending"), TIMEOUT)?;
        watch.expect_unchanged()?;
        pair.has_route()?;
    }

    expect_reconnect("file changed long before, router changed", pairs, |pair| pair.set_router_password(THIRD))
}

/// The router closes the session, and attempts with the old password time out until the file changes.
fn router_first(pairs: &[Pair]) -> Result<()> {
    let before: Vec<_> = pairs.iter().map(|pair| (pair, pair.watch())).collect();
    for pair in pairs {
        pair.set_router_password(FOURTH)?;
    }

    for (pair, watch) in before {
        wait::until("an attempt with the former password to fail", TIMEOUT, || {
            let failed = watch.changes().into_iter().find(|line| line.contains("to=Idle") && line.contains("MD5"));
            failed.context("no attempt has failed").map(drop)
        })?;
        pair.router.wait_gone(PREFIX, None, TIMEOUT)?;
    }

    expect_reconnect("router changed before, file changed", pairs, |pair| pair.secret.write(FOURTH.as_bytes()))
}

/// Invalid content is reported and ignored. Restoring the current password does not reset the session.
fn invalid_content(pairs: &[Pair]) -> Result<()> {
    let pair = pairs.first().context("no pair")?;

    let watch = pair.watch();
    let mark = pair.vipcast.log().mark();
    let long = [b'x'; 81];
    let cases: [(&[u8], &str); 4] =
        [(b"\n", "empty"), (b"fourth\0word", "NUL"), (&long, "81 bytes"), (b"\xff", "UTF-8")];
    for (content, reason) in cases {
        pair.secret.write(content)?;
        pair.vipcast.wait_log_since(mark, &event("password_file_invalid").field_has("reason", reason), TIMEOUT)?;
    }

    let restored_mark = pair.vipcast.log().mark();
    pair.secret.write(FOURTH.as_bytes())?;
    pair.vipcast.wait_log_since(restored_mark, &event("password_file_changed"), TIMEOUT)?;
    watch.expect_unchanged()?;
    pair.has_route()
}

/// Rotates one Secret for two routers: first the file, then each router while the other's session is up.
pub(super) fn one_after_the_other(site: &mut Site) -> Result<()> {
    const KINDS: [Kind; 2] = [Kind::Bird, Kind::Frr];
    let node = node_address(1);
    let neighbors = vec![Neighbor { password: Some(FIRST.to_owned()), ..Neighbor::new(node) }];
    let mut routers = Vec::new();
    for kind in KINDS {
        routers.push(site.router(kind, Conf { neighbors: neighbors.clone(), ..Conf::new(kind) })?);
    }

    let secret = Secret::mount(site.node(1)?, FIRST)?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = site.spec(1, &peers).flag("bgpPeerOptions", format!("*;password-file={}", secret.file().display()));
    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }

    let watches: Vec<Watch<'_>> = KINDS.map(|kind| Watch::new(&vipcast, kind.address())).into();
    let mark = vipcast.log().mark();
    secret.write(SECOND.as_bytes())?;
    for kind in KINDS {
        let pending = event("password_pending").field("peer", format!("{}:179", kind.address()));
        vipcast.wait_log_since(mark, &pending, TIMEOUT)?;
    }

    watches.iter().try_for_each(Watch::expect_unchanged)?;
    for (router, watch) in routers.iter().zip(&watches) {
        rotate_router(router, watch, &routers)?;
    }

    expect_not_logged(&vipcast, &PASSWORDS)
}

/// Gives one router the new password, and waits for its new session. One of `all` must have the route throughout.
fn rotate_router(router: &Router, watch: &Watch<'_>, all: &[Rc<Router>]) -> Result<()> {
    let kind = router.kind();
    let start = clock::now();
    let mut lost = None;
    router.set_password(node_address(1), SECOND)?;

    wait::until(&format!("{kind} to re-establish the session"), TIMEOUT, || {
        let routes_present: Vec<bool> = all.iter().map(|other| has_route(other)).collect::<Result<_>>()?;
        if !routes_present.contains(&true) {
            return Err(wait::Fatal("no router has a route".to_owned()).into());
        }

        let has_recovered = has_route(router)?;
        if !has_recovered {
            lost.get_or_insert_with(clock::now);
        }
        ensure!(has_recovered && has_new_session(watch), "no new session with a route yet");
        Ok(())
    })?;

    print_timing(&format!("new password at {kind} to its route by the new session"), clock::since(start));
    if let Some(lost) = lost {
        print_timing(&format!("of that, {kind} had no route for"), clock::since(lost));
    }
    Ok(())
}

fn has_new_session(watch: &Watch<'_>) -> bool {
    watch.changes().iter().any(|line| line.contains("to=Established"))
}

fn has_route(router: &Router) -> Result<bool> {
    Ok(router.best(PREFIX)?.is_some())
}
