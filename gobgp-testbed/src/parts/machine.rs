//! A virtual machine with Debian's kernel, for features the host kernel may lack. It shares the host's files and
//! network.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::vipcast::VipcastSpec;
use crate::host::Host;
use crate::paths;
use crate::process::Process;

/// The prefix of the script's output lines that the testbed reads.
const OUTPUT_PREFIX: &str = "seen: ";

/// How long a script may take on the emulated CPU.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(420);

/// Lease timers that hold on the emulated CPU, where starting a program stalls all others for seconds.
pub(crate) fn with_slow_timers(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("leaseDuration", 60).flag("leaseRenewDuration", 40).flag("leaseRetry", 5).lease_timer_only()
}

/// Boots a machine that runs this script and exits. Its network device is `eth0`.
///
/// # Errors
/// If qemu or the kernel is missing.
pub fn start(host: &Host, script: &str) -> Result<Process> {
    let file = host.file("machine.sh");
    fs::write(&file, script)?;
    let program = paths::debian("/usr/bin/qemu-system-x86_64", "qemu-system-x86")?;
    let kernel = paths::cached("machine.kernel")?;
    let initrd = paths::cached("machine.initrd")?;
    host.spawn("machine", &program, |command| {
        // TCG emulates the CPU, so the host needs no KVM. The serial console is the process's output.
        command.args(["-machine", "q35", "-accel", "tcg,thread=multi", "-cpu", "max", "-smp", "2", "-m", "1024"]);
        command.args(["-nodefaults", "-no-reboot", "-nographic", "-serial", "stdio"]);
        // `machine/init` mounts the host's root read-only, and runs the script from the kernel command line in it.
        command.args(["-virtfs", "local,path=/,mount_tag=host,security_model=passthrough,readonly=on,multidevs=remap"]);
        command.args(["-netdev", "user,id=net", "-device", "virtio-net-pci,netdev=net,romfile="]);
        command.arg("-kernel").arg(kernel).arg("-initrd").arg(initrd);
        command.args(["-append", &format!("console=ttyS0 quiet panic=-1 script={}", file.display())]);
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
