//! The shell blocks of docs/install/from-metallb.md, and a workstation on which they run unchanged.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::host::{Host, capture};
use crate::parts::readme::repository_file;
use crate::paths;

const TEXT: &str = include_str!("../../../../../docs/install/from-metallb.md");
const SCRIPTS: [&str; 2] = ["metallb-migration.sh", "metallb-handover.sh"];

/// The guide, and which of its blocks have run.
pub(super) struct Guide {
    host: Host,
    /// The working and home directory.
    home: PathBuf,
    kubeconfig: PathBuf,
    /// The value of `$FLAGS`.
    pub(super) flags: String,
    /// The text of each block that has run.
    executed: BTreeSet<&'static str>,
}

/// The text of each `sh` code block in the guide.
fn shell_blocks() -> impl Iterator<Item = &'static str> {
    TEXT.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next()).map(str::trim)
}

impl Guide {
    /// Prepares a home directory with the programs, the scripts and the chart that the guide uses.
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let host = cluster.site.lab.ops.clone();
        let home = host.file("home");
        if home.exists() {
            fs::remove_dir_all(&home)?;
        }
        fs::create_dir_all(home.join("bin"))?;
        for script in SCRIPTS {
            fs::write(home.join(script), repository_file(&format!("docs/examples/{script}"))?)?;
        }
        symlink(paths::vipcast()?, home.join("bin/vipcast"))?;
        for program in ["kubectl", "helm"] {
            symlink(paths::kubernetes(program)?, home.join("bin").join(program))?;
        }

        // Helm prefers a directory to a repository of the same name.
        fs::create_dir(home.join("metallb"))?;
        symlink(paths::cached("metallb-chart")?, home.join("metallb/metallb"))?;
        Ok(Self {
            host,
            home,
            kubeconfig: cluster.admin_kubeconfig(1)?,
            flags: String::new(),
            executed: BTreeSet::new(),
        })
    }

    /// Runs commands that are not part of the guide.
    pub(super) fn shell(&self, script: &str) -> Result<String> {
        let mut command = self.host.command("/bin/bash");
        command.args(["-euo", "pipefail", "-c", script]).current_dir(&self.home).env_clear();
        command.env("PATH", format!("{}/bin:{}", self.home.display(), paths::SYSTEM_PATH));
        command.env("FLAGS", &self.flags);
        capture(command.env("HOME", &self.home).env("KUBECONFIG", &self.kubeconfig))
    }

    /// Runs the first block that contains this text, and returns its output.
    pub(super) fn run(&mut self, text: &str) -> Result<String> {
        let block = self.select_block(text)?;
        self.shell(block)
    }

    /// Like [`Guide::run`], with `$NODE` set.
    pub(super) fn run_for_node(&mut self, text: &str, number: u8) -> Result<String> {
        let block = self.select_block(text)?;
        self.shell(&format!("NODE=n{number}\n{block}"))
    }

    /// Pastes a block while Helm does not know MetalLB's repository. It must fail, and keep the release and the pools.
    pub(super) fn expect_stop_without_repository(&mut self, text: &str) -> Result<()> {
        const INSTALLED: &str = "helm -n metallb-system list --short; kubectl get ipaddresspools -A -o name";
        let block = self.select_block(text)?;
        let before = self.shell(INSTALLED)?;

        self.shell("mv metallb unknown")?;
        // The negation also turns `set -e` off, as in an interactive shell.
        let output = self.shell(&format!("! {{\n{block}\n}} 2>&1"))?;
        self.shell("mv unknown metallb")?;

        ensure!(output.contains("repo metallb not found"), "the block has failed for another reason: {output}");
        let after = self.shell(INSTALLED)?;
        ensure!(after == before, "the failed block has changed {before:?} to {after:?}");
        Ok(())
    }

    /// Runs `vipcast check`, which may warn (exit code 2) but must find no error.
    pub(super) fn run_check(&mut self) -> Result<String> {
        let block = self.select_block("vipcast check")?;
        self.shell(&format!("{block} || [ $? = 2 ]"))
    }

    /// Runs `vipcast check`, which must fail with exactly these Services. Then adds the flag that it must have suggested.
    pub(super) fn apply_remedy(&mut self, services: &[&str], flag: &str) -> Result<()> {
        let block = self.select_block("vipcast check")?;
        let output = self.shell(&format!("code=0; {block} || code=$?; [ $code = 1 ]"))?;
        println!("{output}");
        let errors = output.lines().filter(|line| line.starts_with("ERROR"));
        let subjects: Vec<&str> = errors.filter_map(|line| line.split_whitespace().nth(2)).collect();
        ensure!(subjects == services, "check has errors for {subjects:?}");
        ensure!(output.contains(&format!("set {flag},")), "check does not suggest {flag}");
        self.flags = format!("{} {flag}", self.flags);
        Ok(())
    }

    /// Returns the first block that contains this text, and records it as executed.
    fn select_block(&mut self, text: &str) -> Result<&'static str> {
        let block = shell_blocks().find(|block| block.contains(text));
        let block = block.with_context(|| format!("the guide has no command with {text:?}"))?;
        self.executed.insert(block);
        Ok(block)
    }

    pub(super) fn expect_all_run(&self) -> Result<()> {
        let skipped: Vec<&str> = shell_blocks().filter(|block| !self.executed.contains(block)).collect();
        ensure!(skipped.is_empty(), "these commands of the guide are not tested: {skipped:#?}");
        Ok(())
    }
}
