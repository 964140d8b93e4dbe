//! Errors in the command line. clap's own messages quote the offending argument, which may be part of a password.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::base::text::escape;
use crate::commands::cli::control;
use crate::settings::distance;
use crate::settings::options::OPTIONS;

/// An invalid command line. The text ends with a newline and omits option values, which may be passwords.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsageError {
    #[error("error: flags without a command; did you mean `vipcast manager` with them?\n")]
    NoCommand,
    #[error(
        "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: \"--{flag} false\" would \
         enable the flag; write --{flag}=false or --{flag}=true\n"
    )]
    DetachedValue { flag: &'static str },
    #[error(
        "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: set booleans with \"=\": \
         --leaderElection=false\n  tip: write lists without spaces after the commas\n  tip: if a shell variable is \
         empty, the flag before it consumes the next argument\n"
    )]
    UnexpectedArgument,
    #[error(
        "error: unexpected argument '{argument}'; `vipcast {command}` takes no node name and acts on the node where it \
         runs\n\n  tip: run it on that node, or: kubectl -n kube-system exec POD -- /vipcast {command}\n  tip: \
         `vipcast status --cluster` shows all nodes\n"
    )]
    NodeName { command: String, argument: String },
    #[error("{error}\n  tip: a similar argument exists: '--{flag}'\n")]
    Misspelled { error: clap::Error, flag: &'static str },
    #[error(transparent)]
    Other(clap::Error),
}

impl UsageError {
    /// Explains an error in the arguments of `subcommand`.
    pub(super) fn new(error: clap::Error, subcommand: Option<&str>) -> Self {
        let argument = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(argument)) if error.kind() == ErrorKind::UnknownArgument => argument.clone(),
            Some(_) | None => return Self::Other(error),
        };
        let may_name_node = !argument.starts_with('-') || ["--node", "--nodeName"].contains(&argument.as_str());
        match subcommand {
            Some(command) if control::NAMES.contains(&command) && may_name_node => {
                Self::NodeName { command: command.to_owned(), argument: escape(&argument).to_string() }
            }
            // These take none of the daemon's options, and so no password.
            Some(command) if control::NAMES.contains(&command) => Self::Other(error),
            Some("schema" | "completion" | "reference") => Self::Other(error),
            Some(_) | None => Self::among_daemon_options(error, &argument),
        }
    }

    /// Explains an unknown `argument` in a command line that may contain passwords.
    fn among_daemon_options(error: clap::Error, argument: &str) -> Self {
        // clap would quote the argument, which may be the rest of a password that contains a space.
        if !argument.starts_with('-') {
            return Self::UnexpectedArgument;
        }
        if error.get(ContextKind::SuggestedArg).is_some() {
            return Self::Other(error);
        }
        match similar_flag(argument) {
            Some(flag) => Self::Misspelled { error, flag },
            None => Self::Other(error),
        }
    }
}

/// Finds the intended flag if clap does not, for example for transposed letters.
fn similar_flag(argument: &str) -> Option<&'static str> {
    const MAX_DISTANCE: usize = 2;
    let name = argument.strip_prefix("--")?.split('=').next().unwrap_or_default();
    let specs = OPTIONS.iter().filter(|spec| spec.is_flag);
    let flags = specs.flat_map(|spec| spec.aliases.iter().copied().chain([spec.flag]));
    let (edits, flag) = flags.map(|flag| (distance(name, flag), flag)).min()?;
    // Two edits can turn a very short name into an unrelated flag.
    let max_edits = MAX_DISTANCE.min(name.len() / 2 + 1);
    if edits <= max_edits { Some(flag) } else { None }
}
