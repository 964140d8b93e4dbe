//! Runs the command of a hook or a health check in its own process group, without a shell.

use std::io::{self, ErrorKind, PipeReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Signal, WaitOptions, kill_process_group, waitpgid};
use tokio::sync::OwnedSemaphorePermit;

use super::children::Child;
use super::failure::{Failure, MAX_OUTPUT, secret_parts};
use vipcast_runtime::sandbox::{Restriction, Sandbox};
use vipcast_settings::hooks::{Placeholder, Program};
use vipcast_settings::options::OPTIONS;

/// The execute permissions of the owner, the group and others.
const EXECUTE_BITS: u32 = 0o111;
/// The interval at which a running command is checked for output and for its exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The capacity of a pipe. Reading no more per poll keeps a chatty command from occupying the runtime.
const PIPE_BYTES: u64 = 1 << 16;
/// The variables of sd_notify(3). systemd logs a warning for each message that is not from vipcast itself.
const SYSTEMD_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];

/// Why a program cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("{} is not an executable file; run chmod +x on it", .0.display())]
    NotExecutable(PathBuf),
    #[error("{}: {source}; check the path and that it is mounted into the pod", .path.display())]
    Inaccessible { path: PathBuf, source: io::Error },
    #[error(
        "the interpreter or dynamic linker of {} is missing; the vipcast image has no shell or C library, so use a \
         static binary or your own image",
        .0.display()
    )]
    NoInterpreter(PathBuf),
    #[error("{}: {restriction}", .path.display())]
    Sandboxed { path: PathBuf, restriction: Restriction },
    #[error("failed to run {}: {source}", .path.display())]
    Spawn { path: PathBuf, source: io::Error },
}

/// Checks that the program exists and is executable. Blocks.
pub fn inspect(Program { path, .. }: &Program) -> Result<(), ProgramError> {
    let sandbox = Sandbox::current();
    let sandboxed = |restriction| ProgramError::Sandboxed { path: path.clone(), restriction };
    let file = std::fs::metadata(path).map_err(|source| {
        let restriction = sandbox.and_then(|sandbox| sandbox.explain_access(path, source.kind()));
        restriction.map_or_else(|| ProgramError::Inaccessible { path: path.clone(), source }, sandboxed)
    })?;
    if !file.is_file() || file.permissions().mode() & EXECUTE_BITS == 0 {
        return Err(ProgramError::NotExecutable(path.clone()));
    }
    match sandbox.and_then(|sandbox| sandbox.forbidding_execution(&file)) {
        Some(restriction) => Err(sandboxed(restriction)),
        None => Ok(()),
    }
}

/// Runs the command to its end. When the future completes or is dropped, its whole process group is killed.
///
/// `values` replace the placeholders, and are also passed as `VIPCAST_*` variables. The `permit` is released once all
/// processes of the group are gone, which takes indefinitely if one is in uninterruptible sleep.
pub async fn run(
    program: &Program,
    values: &[(Placeholder, String)],
    permit: Option<OwnedSemaphorePermit>,
) -> Result<(), Failure> {
    let command = build_command(program, values);
    let task = tokio::task::spawn_blocking({
        let program = program.clone();
        move || ProcessGroup::spawn(command, permit).map_err(|error| spawn_error(&program, error))
    });
    let spawn_result = task.await.map_err(Failure::new)?;
    let (mut group, pipe) = spawn_result.map_err(Failure::new)?;

    let mut output = Vec::new();
    loop {
        // Check for the exit first, so that the read below includes the last output.
        let status = group.exit_status()?;
        // The pipe does not block, and an error only shortens the output.
        let _ = (&pipe).take(PIPE_BYTES).read_to_end(&mut output);
        output.truncate(MAX_OUTPUT);

        match status {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                let arguments = program.arguments.iter().map(|argument| argument.expose());
                let secrets: Vec<String> = arguments.flat_map(secret_parts).collect();
                return Err(Failure::with_output(describe_exit(status, &output), &output, &secrets));
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn describe_exit(status: ExitStatus, output: &[u8]) -> String {
    match Sandbox::current() {
        Some(sandbox) => format!("{status}; {}", sandbox.explain_command(&String::from_utf8_lossy(output))),
        None => status.to_string(),
    }
}

fn build_command(program: &Program, values: &[(Placeholder, String)]) -> Command {
    let value_of =
        |wanted| values.iter().find(|(placeholder, _)| *placeholder == wanted).map(|(_, value)| value.clone());
    let mut command = Command::new(&program.path);
    for argument in &program.arguments {
        command.arg(argument.expand(|placeholder| value_of(placeholder).unwrap_or_default()));
    }

    for name in SYSTEMD_VARIABLES {
        command.env_remove(name);
    }
    // Of secrets, only vipcast's own are removed, because provider tools read their tokens from the environment.
    let secret_options = OPTIONS.iter().filter(|spec| spec.kind.is_secret());
    for name in secret_options.flat_map(|spec| spec.variables) {
        command.env_remove(name);
    }
    for (placeholder, value) in values {
        let name = format!("VIPCAST_{}", placeholder.name().to_uppercase());
        command.env(name, value);
    }
    command
}

fn spawn_error(program: &Program, source: io::Error) -> ProgramError {
    let path = program.path.clone();
    match inspect(program) {
        Err(error) => error,
        // The program itself exists, so the missing file is one that the kernel needs to run it.
        Ok(()) if source.kind() == ErrorKind::NotFound => ProgramError::NoInterpreter(path),
        Ok(()) => ProgramError::Spawn { path, source },
    }
}

/// A running command, which leads a process group of its own. Dropping it kills the whole group.
struct ProcessGroup {
    leader: Child,
    permit: Option<OwnedSemaphorePermit>,
}

impl ProcessGroup {
    /// Also returns the combined standard output and error.
    fn spawn(mut command: Command, permit: Option<OwnedSemaphorePermit>) -> io::Result<(Self, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        // Non-blocking, because the runtime polls the pipe.
        rustix::io::ioctl_fionbio(&reader, true)?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        // Group 0 starts a new group, whose ID is the PID of the command.
        command.process_group(0);
        Ok((Self { leader: Child::spawn(&mut command)?, permit }, reader))
    }

    /// The exit status of the leader, or `None` while it runs.
    fn exit_status(&mut self) -> Result<Option<ExitStatus>, Failure> {
        self.leader.try_wait().map_err(|error| Failure::new(format!("failed to wait for the command: {error}")))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let group = self.leader.pid();
        if kill_process_group(group, Signal::KILL).is_ok() {
            // In a container vipcast is PID 1, so this also waits for the command's children.
            let permit = self.permit.take();
            let reap = move || {
                while waitpgid(group, WaitOptions::empty()).is_ok() {}
                drop(permit);
            };
            let _ = std::thread::Builder::new().name("command reaper".to_owned()).spawn(reap);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Runs `script` with `argument` as `$1`. A shell would expand the node's name.
    async fn shell(script: &str, argument: &str) -> Result<(), Failure> {
        let args = serde_json::json!(["/bin/sh", "-c", script, "hook", argument]).to_string();
        run(&Program::parse(&args).unwrap(), &[(Placeholder::Node, "n $1".to_owned())], None).await
    }

    #[tokio::test]
    async fn the_command_gets_literal_arguments_and_variables() {
        let failure = shell("printenv VIPCAST_\"NODE\"; echo \"$1\" >&2; exit 3", "{{node}}; x");
        let expected = Failure { reason: "exit status: 3".into(), output: "n $1\nn $1; x".to_owned() };
        assert_eq!(failure.await, Err(expected));
        // More output than a pipe holds must not block the command.
        assert_eq!(shell("head -c 300000 /dev/zero", "").await, Ok(()));
    }

    #[tokio::test]
    async fn an_echoed_secret_is_hidden() {
        let failure = shell("echo bad $1; exit 1", "--token=hunter2hunter2").await.unwrap_err();
        assert_eq!(failure.output, "bad --token=***");
    }

    #[test]
    fn the_command_inherits_neither_the_socket_of_systemd_nor_a_password() {
        let command = build_command(&Program::parse("/usr/bin/systemctl is-active haproxy").unwrap(), &[]);
        for removed in ["NOTIFY_SOCKET", "bgp_peers", "bgp_peerpass"] {
            assert!(command.get_envs().any(|(name, value)| name == removed && value.is_none()), "{removed}");
        }
    }

    /// Whether the process exists and is not a zombie.
    fn is_running(pid: &str) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z"))
    }

    #[tokio::test]
    async fn cancelling_kills_the_command_and_its_children() {
        let file = std::env::temp_dir().join(format!("vipcast-hook-{}", std::process::id()));
        let read_pids = async {
            loop {
                match std::fs::read_to_string(&file) {
                    Ok(text) if text.ends_with('\n') => break text,
                    _ => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        let pids = tokio::select! {
            result = shell("sleep 600 & echo $$ $! >$1; wait", file.to_str().unwrap()) => panic!("{result:?}"),
            pids = read_pids => pids,
        };
        std::fs::remove_file(&file).unwrap();
        let (leader, child) = pids.trim().split_once(' ').unwrap();
        // vipcast reaps the leader. The child is reaped by init, if at all, so it may remain a zombie.
        let gone = async {
            while Path::new(&format!("/proc/{leader}")).exists() || is_running(child) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), gone).await.unwrap();
    }

    #[tokio::test]
    async fn a_program_that_cannot_start_gets_a_remedy() {
        let script = std::env::temp_dir().join(format!("vipcast-script-{}", std::process::id()));
        // Written by another process, because a concurrent fork would inherit an open file and make it busy.
        shell("echo '#!/no/such/shell' >$1; chmod +x $1", script.to_str().unwrap()).await.unwrap();
        let cases = [
            ("/no/such/hook", "check the path and that it is mounted into the pod"),
            ("/etc/passwd", "run chmod +x on it"),
            (script.to_str().unwrap(), "so use a static binary or your own image"),
        ];
        for (path, remedy) in cases {
            let failure = run(&Program::parse(path).unwrap(), &[], None).await.unwrap_err();
            assert!(failure.reason.cause.contains(path) && failure.reason.cause.ends_with(remedy), "{failure:?}");
        }
        std::fs::remove_file(&script).unwrap();
    }
}
