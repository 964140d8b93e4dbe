//! A worker is a child process with its own network namespaces that runs one scenario at a time. Its standard input is
//! a socket on which it receives jobs and returns outcomes, one per line.

mod stalls;

use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Write, stdin};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Signal, set_parent_process_death_signal, setsid};
use rustix::stdio::{dup2_stderr, dup2_stdout};

use self::stalls::Stalls;
use crate::cluster::Cluster;
use crate::outcome::{ERROR_PREFIX, Outcome, SetupFailed};
use crate::paths;
use crate::scenarios::{Run, Scenario, all};
use crate::site::Site;

/// A scenario that takes longer hangs. The slowest ones need a few minutes.
const JOB_LIMIT: Duration = Duration::from_mins(15);

/// The file with a job's output, followed by diagnostics and the error if it failed.
pub(super) fn log_path(dir: &Path, job: &str) -> PathBuf {
    dir.join(format!("{job}.log"))
}

/// The runner's handle to a worker process.
#[derive(Debug)]
pub(super) struct Worker {
    child: Child,
    socket: BufReader<UnixStream>,
}

impl Worker {
    /// Starts a worker that writes scenario logs to `dir`.
    pub(super) fn start(dir: &Path) -> Result<Self> {
        let mut command = Command::new(paths::current_exe()?);
        command.arg("work").arg(dir);
        Self::spawn(command, JOB_LIMIT)
    }

    fn spawn(mut command: Command, limit: Duration) -> Result<Self> {
        let (runner_end, worker_end) = UnixStream::pair()?;
        runner_end.set_read_timeout(Some(limit))?;
        let child = command.stdin(OwnedFd::from(worker_end)).spawn();
        Ok(Self { child: child.context("failed to start a worker")?, socket: BufReader::new(runner_end) })
    }

    /// Runs a job in the worker: `NAME` for a scenario, or `NAME.N` for one of its repetitions.
    ///
    /// # Errors
    /// If the worker exits, for example after a panic, or hangs.
    pub(super) fn run(&mut self, job: &str) -> Result<Outcome> {
        writeln!(self.socket.get_mut(), "{job}")?;

        let mut reply = String::new();
        match self.socket.read_line(&mut reply) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.child.kill()?;
                self.child.wait()?;
                bail!("the scenario hangs; its worker was killed at the time limit");
            }
            result => result?,
        };
        match Outcome::ALL.into_iter().find(|outcome| outcome.to_string() == reply.trim_end()) {
            Some(outcome) => Ok(outcome),
            None => bail!("the worker exited unexpectedly ({})", self.child.wait()?),
        }
    }

    /// Stops the worker and waits for it to remove its namespaces.
    pub(super) fn stop(self) {
        let Self { mut child, socket } = self;
        drop(socket);

        // Cannot fail: only this handle reaps the child.
        let _ = child.wait();
    }
}

/// The main loop of a worker process.
///
/// # Errors
/// If the socket or a log file fails, or a scenario name is unknown.
pub fn work(dir: &Path) -> Result<()> {
    // Exit with the runner. The reaper process then removes everything this worker started.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The kernel divides CPU time between sessions (see autogroup in sched(7)). In the runner's session, a scenario
    // with many busy threads would starve those of the other workers.
    setsid().context("failed to start a session")?;

    let mut socket = UnixStream::from(stdin().as_fd().try_clone_to_owned()?);
    let mut environment = Environment::default();
    for job in BufReader::new(socket.try_clone()?).lines() {
        let job = job?;
        let name = job.split_once('.').map_or(job.as_str(), |(name, _)| name);
        let file = File::create(log_path(dir, &job))?;
        dup2_stdout(&file)?;
        dup2_stderr(&file)?;

        let scenario = all().find(|scenario| scenario.name == name);
        let scenario = scenario.with_context(|| format!("there is no scenario {name}"))?;
        let outcome = environment.run(scenario);
        writeln!(socket, "{outcome}")?;
    }
    Ok(())
}

/// The site or cluster of a worker, created on first use and shared by its scenarios.
#[derive(Default)]
struct Environment {
    /// Moves into `cluster` when that starts.
    site: Option<Site>,
    cluster: Option<Cluster>,
}

impl Environment {
    /// Returns the site, which belongs to the cluster if there is one, and builds it on first use.
    fn site(&mut self) -> Result<&mut Site> {
        match (&mut self.cluster, &mut self.site) {
            (Some(cluster), _) => Ok(&mut cluster.site),
            (None, Some(site)) => Ok(site),
            (None, empty_slot) => Ok(empty_slot.insert(Site::build()?)),
        }
    }

    /// Returns the cluster, and starts it on first use.
    fn cluster(&mut self) -> Result<&mut Cluster> {
        match &mut self.cluster {
            Some(cluster) => Ok(cluster),
            empty_slot => {
                let mut site = match self.site.take() {
                    Some(site) => site,
                    None => Site::build()?,
                };
                // A process left by the previous scenario may hold the API server's port.
                site.reset()?;
                Ok(empty_slot.insert(Cluster::start(site)?))
            }
        }
    }

    /// Resets the environment and runs a scenario in it. Returns its result, and the stalls since the reset.
    fn execute(&mut self, scenario: &Scenario) -> Result<(Result<()>, Stalls)> {
        match scenario.run {
            Run::Site(run) => {
                let site = self.site().context(SetupFailed)?;
                site.reset().context(SetupFailed)?;
                site.remove_additional_hosts();
                site.generation = scenario.tags.generation();
                let dir = site.lab.run.dir().to_owned();
                Stalls::during(&dir, || run(site))
            }
            Run::Cluster(run) => {
                let cluster = self.cluster().context(SetupFailed)?;
                cluster.reset().context(SetupFailed)?;
                cluster.site.remove_additional_hosts();
                cluster.site.generation = scenario.tags.generation();
                let dir = cluster.site.lab.run.dir().to_owned();
                Stalls::during(&dir, || run(cluster))
            }
        }
    }

    /// Runs a scenario. Its error is printed last, because CI keeps only the end of the output.
    fn run(&mut self, scenario: &Scenario) -> Outcome {
        let (result, stalls) = match self.execute(scenario) {
            Ok((result, stalls)) => (result, Some(stalls)),
            Err(error) => (Err(error), None),
        };
        let mut outcome = Outcome::conclude(&result);
        if outcome.is_failure() {
            self.diagnose();
        }

        if let Some(stalls) = stalls {
            println!("  {stalls}");
            if stalls.is_starved() && !scenario.tags.causes_stalls {
                outcome = outcome.after_stall();
            }
        }
        if let Err(error) = result {
            let is_error = matches!(outcome, Outcome::Failed | Outcome::SetupFailed | Outcome::Starved);
            let prefix = if is_error { ERROR_PREFIX } else { "" };
            println!("  {prefix}{error:#}");
        }
        outcome
    }

    /// Prints diagnostics and keeps the logs of all processes.
    fn diagnose(&mut self) {
        let (report, site) = match (&mut self.cluster, &mut self.site) {
            (Some(cluster), _) => (cluster.report(), &mut cluster.site),
            (None, Some(site)) => (site.report(), site),
            (None, None) => return,
        };
        println!("{report}  process logs: {}", site.lab.run.dir().display());
        site.lab.run.keep_logs();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_hangs_is_killed() {
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut worker = Worker::spawn(command, Duration::from_millis(50)).unwrap();
        let error = worker.run("01-main-job").unwrap_err();
        assert!(error.to_string().contains("the scenario hangs"), "{error}");
        assert!(worker.child.try_wait().unwrap().is_some());
    }
}
