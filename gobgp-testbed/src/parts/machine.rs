//! A virtual machine with Debian's kernel, for features the host kernel may lack. It shares the host's files and
//! network.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::vipcast::VipcastSpec;
use crate::host::Host;
use crate::paths;
use crate::process::Process;
use crate::wait::{self, Fatal};

/// The prefix of the script's output lines that the testbed reads.
const OUTPUT_PREFIX: &str = "seen: ";

/// The first lines of the kernel's reports that it has locked up or crashed.
const KERNEL_FAILURES: &[&str] =
    &["soft lockup", "hard LOCKUP", "rcu: INFO:", "blocked for more than", "] BUG:", "Oops:", "int3:", "Kernel panic"];
/// How many lines of such a report an error quotes.
const QUOTED_LINES: usize = 60;

/// How long a script may take on the emulated CPU.
const TIMEOUT: Duration = Duration::from_secs(420);

/// Lease timers that hold on the emulated CPU, where starting a program stalls all others for seconds.
pub(crate) fn with_slow_timers(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("leaseDuration", 60).flag("leaseRenewDuration", 40).flag("leaseRetry", 5).lease_timer_only()
}

/// Boots a machine that runs this script, and waits until it has powered off. Its network device is `eth0`.
///
/// # Errors
/// If qemu or the kernel is missing, the script takes too long, or the guest's kernel locks up or crashes.
pub fn run(host: &Host, script: &str) -> Result<Process> {
    run_with_parameters(host, "", script)
}

/// Like [`run`], with further parameters on the kernel's command line.
pub(crate) fn run_with_parameters(host: &Host, parameters: &str, script: &str) -> Result<Process> {
    let machine = start(host, parameters, script)?;
    wait::until("the machine to power off", TIMEOUT, || {
        // A panic also ends the process, so the console is read after its state.
        let status = machine.exited()?;
        if let Some(report) = kernel_failure(&machine.output()) {
            return Err(Fatal(format!("the guest's kernel failed:\n{report}")).into());
        }
        status.context("still running")
    })?;
    Ok(machine)
}

/// Quotes the console from the kernel's first report of a lockup or crash.
fn kernel_failure(console: &str) -> Option<String> {
    let start = console.lines().position(|line| KERNEL_FAILURES.iter().any(|failure| line.contains(failure)))?;
    let report: Vec<&str> = console.lines().skip(start).take(QUOTED_LINES).collect();
    Some(report.join("\n"))
}

fn start(host: &Host, parameters: &str, script: &str) -> Result<Process> {
    let file = host.file("machine.sh");
    fs::write(&file, script)?;
    let program = paths::debian("/usr/bin/qemu-system-x86_64", "qemu-system-x86")?;
    let kernel = paths::cached("machine.kernel")?;
    let initrd = paths::cached("machine.initrd")?;
    host.spawn("machine", &program, |command| {
        // TCG emulates the CPU, so the host needs no KVM. The serial console is the process's output.
        // Before QEMU 8.1, one of two CPUs can keep running a stale translation of code that the kernel has patched.
        command.args(["-machine", "q35", "-accel", "tcg", "-cpu", "max", "-smp", "1", "-m", "1024"]);
        command.args(["-nodefaults", "-no-reboot", "-nographic", "-serial", "stdio"]);
        // `machine/init` mounts the host's root read-only, and runs the script from the kernel command line in it.
        command.args(["-virtfs", "local,path=/,mount_tag=host,security_model=passthrough,readonly=on,multidevs=remap"]);
        command.args(["-netdev", "user,id=net", "-device", "virtio-net-pci,netdev=net,romfile="]);
        command.arg("-kernel").arg(kernel).arg("-initrd").arg(initrd);
        command.args(["-append", &format!("console=ttyS0 quiet panic=-1 {parameters} script={}", file.display())]);
    })
}

/// Asserts that the script reported exactly these lines.
///
/// # Errors
/// If it reported others.
pub fn expect_output(machine: &Process, expected: &[&str]) -> Result<()> {
    let output = machine.output();
    let reported: Vec<&str> = output.lines().filter_map(|line| line.trim().strip_prefix(OUTPUT_PREFIX)).collect();
    ensure!(reported == expected, "{reported:?}; full output: {output}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_the_kernel_is_quoted_from_its_first_line() {
        for first_line in [
            "[   58.1] watchdog: BUG: soft lockup - CPU#0 stuck for 26s! [bfd:150]",
            "[   58.1] rcu: INFO: rcu_preempt self-detected stall on CPU",
            "[  242.9] INFO: task ip:97 blocked for more than 120 seconds.",
            "[    9.4] BUG: kernel NULL pointer dereference, address: 0000000000000000",
            "[    9.4] int3: 0000 [#1] PREEMPT SMP NOPTI",
            "[    2.0] Kernel panic - not syncing: Attempted to kill init! exitcode=0x00000100",
        ] {
            let console = format!("seen: red\r\n{first_line}\r\nCall Trace:\r\n");
            assert_eq!(kernel_failure(&console), Some(format!("{first_line}\nCall Trace:")));
        }
        assert_eq!(kernel_failure("seen: red\r\n[   31.0] reboot: Power down\r\n"), None);
    }
}
