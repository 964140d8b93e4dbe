//! A kernel without nftables. A seccomp filter stands in for it, and refuses netfilter sockets as that kernel does.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::{FLAG, Fixture, WEB_PORT};
use crate::cluster::Cluster;
use crate::json::Lookup as _;
use crate::parts::vipcast::socket;
use crate::paths;
use crate::support::preflight::{EXIT_ERRORS, EXIT_WARNINGS, Verdict, run_check};
use crate::support::services::observe::status_document;
use crate::wait::{self, TIMEOUT};

/// Services work, with a warning. It is an error only if the flag is set.
pub(super) fn check(cluster: &Cluster, fixture: &mut Fixture) -> Result<()> {
    fixture.vipcast.terminate(TIMEOUT)?;
    let node = fixture.node.clone();
    let default = fixture.spec.clone().flag("controlSocket", socket("vipcast", &node).display());
    let required = default.clone().switch(FLAG);
    for (spec, verdict, exit_code) in
        [(&default, Verdict::Warning, EXIT_WARNINGS), (&required, Verdict::Wrong, EXIT_ERRORS)]
    {
        let mut command = node.command(paths::vipcast()?);
        refuse_netfilter(&mut command);
        let findings = run_check(&node, command, spec)?;
        let finding = findings.checks.get("port filter").context("the port filter was not checked")?;
        ensure!(finding.verdict == verdict && findings.exit_code == exit_code, "check reports {findings:#?}");
    }

    fixture.vipcast = Rc::new(node.spawn("without-nftables", &paths::vipcast()?, |command| {
        command.args(default.args()).env("svc_leasename", super::LEASE_NAME);
        refuse_netfilter(command);
    })?);
    wait::until("a warning", TIMEOUT, || {
        let status = status_document(&node)?;
        let findings = status.items_at("/findings");
        let failures = findings.iter().filter(|finding| finding.text_at("/code") == "nftables_failed");
        let severities: Vec<&str> = failures.map(|finding| finding.text_at("/severity")).collect();
        ensure!(severities == ["warning"], "the findings are {findings:#?}");
        Ok(())
    })?;
    fixture.vips.into_iter().try_for_each(|vip| super::wait_bound_on(cluster, vip, &[1]))?;
    fixture.wait_open(WEB_PORT)
}

#[expect(unsafe_code, reason = "seccomp has no safe wrapper")]
fn refuse_netfilter(command: &mut Command) {
    const LOAD_WORD: u16 = 0x20;
    const IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    // The offsets in `struct seccomp_data` on a little-endian machine.
    const NUMBER: u32 = 0;
    const FIRST_ARGUMENT: u32 = 16;
    const THIRD_ARGUMENT: u32 = 32;

    // A comparison that fails skips `jf` instructions.
    let instruction = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut filter = [
        instruction(LOAD_WORD, 0, NUMBER),
        instruction(IF_EQUAL, 5, libc::SYS_socket as u32),
        instruction(LOAD_WORD, 0, FIRST_ARGUMENT),
        instruction(IF_EQUAL, 3, libc::AF_NETLINK.unsigned_abs()),
        instruction(LOAD_WORD, 0, THIRD_ARGUMENT),
        instruction(IF_EQUAL, 1, libc::NETLINK_NETFILTER.unsigned_abs()),
        instruction(RETURN, 0, libc::SECCOMP_RET_ERRNO | libc::EPROTONOSUPPORT.unsigned_abs()),
        instruction(RETURN, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let install = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: `program` and its instructions outlive the call, and the kernel copies them.
        let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    // SAFETY: `install` makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(install) };
}
