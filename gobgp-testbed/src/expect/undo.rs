//! Temporary changes to a host's addresses, routes and firewall.

use anyhow::Result;

use crate::host::Host;

/// A change to a host's network that is reverted on drop. Hosts outlive a scenario, so even one that fails must leave
/// them as it found them.
pub(crate) struct NetworkChange {
    /// Reverts the change. It is an `Option` so that it runs only once.
    undo: Option<Box<dyn FnOnce() -> Result<()>>>,
}

impl NetworkChange {
    /// Runs `ip <add>` now and `ip <remove>` on drop.
    pub(crate) fn ip(host: &Host, add: &str, remove: &str) -> Result<Self> {
        host.ip(add)?;
        let host = host.clone();
        let remove = remove.to_owned();
        Ok(Self { undo: Some(Box::new(move || host.ip(&remove).map(drop))) })
    }

    /// Adds the address `cidr` to a device, and removes it on drop.
    pub(crate) fn address(host: &Host, cidr: &str, device: &str) -> Result<Self> {
        Self::ip(host, &format!("address add {cidr} dev {device}"), &format!("address del {cidr} dev {device}"))
    }

    /// Applies these nftables rules to the packets that a host receives. It uses the same table as [`Self::table`].
    pub(crate) fn input_filter(host: &Host, rules: &str) -> Result<Self> {
        Self::table(host, &format!("chain input {{ type filter hook input priority 0; {rules}; }}"))
    }

    /// Adds the nftables table `inet scenario` with these chains, and deletes it on drop.
    pub(crate) fn table(host: &Host, chains: &str) -> Result<Self> {
        host.nft(&format!("table inet scenario {{ {chains}; }}"))?;
        let host = host.clone();
        Ok(Self { undo: Some(Box::new(move || host.nft("delete table inet scenario"))) })
    }

    /// Reverts the change now. Unlike a drop, this reports a failure to the caller.
    pub(crate) fn revert(mut self) -> Result<()> {
        self.run_undo()
    }

    fn run_undo(&mut self) -> Result<()> {
        self.undo.take().map_or(Ok(()), |undo| undo())
    }
}

impl Drop for NetworkChange {
    fn drop(&mut self) {
        if let Err(error) = self.run_undo() {
            println!("    cleanup failed: {error:#}");
        }
    }
}
