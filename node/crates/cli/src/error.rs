//! Errors of commands, and the exit codes that they map to.

use std::io::Write;

use alluvium_client::ClientError;
use alluvium_formats::print::escaped_lines;

/// The exit status of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Done,
    /// The command failed. The reason is on standard error.
    Failed,
    /// The arguments are invalid.
    Usage,
    /// The node is unreachable, or the connection was lost.
    NoNode,
    /// The node is no longer a member of its cluster. A supervisor should not restart it.
    Expelled,
}

impl Exit {
    /// Returns the process exit code.
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::NoNode => 3,
            Exit::Expelled => 4,
        }
    }
}

/// The failure of a command.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// Invalid arguments.
    #[error("{0}")]
    Usage(String),
    /// An error from the node or the connection.
    #[error("{0}{advice}", advice = advice(.0))]
    Client(#[from] ClientError),
    /// Any other failure. The message names the file, row or statement.
    #[error("{0}")]
    Failed(String),
    /// Failed statements of a script.
    #[error("{text}")]
    Script {
        /// The message, including the location in the script.
        text: String,
        /// The exit status to use.
        exit: Exit,
    },
    /// Writing the output failed.
    #[error("write the output: {0}")]
    Output(#[from] std::io::Error),
}

impl CliError {
    /// Returns the exit status for this error. A reader that closes the pipe early (`| head`) is
    /// not a failure.
    pub fn exit(&self) -> Exit {
        match self {
            CliError::Usage(_) | CliError::Client(ClientError::BadAddress { .. }) => Exit::Usage,
            CliError::Client(
                ClientError::NoNode { .. }
                | ClientError::Unanswered { .. }
                | ClientError::Broken { .. },
            ) => Exit::NoNode,
            CliError::Script { exit, .. } => *exit,
            CliError::Client(_) | CliError::Failed(_) => Exit::Failed,
            CliError::Output(error) if is_broken_pipe(error) => Exit::Done,
            CliError::Output(_) => Exit::Failed,
        }
    }

    /// Prints the error to standard error, unless it is a broken pipe.
    pub(crate) fn report(&self) {
        let quiet = matches!(self, CliError::Output(error) if is_broken_pipe(error));
        if !quiet {
            say(&format!("error: {self}"));
        }
    }
}

/// Returns a hint to append to the error message.
fn advice(error: &ClientError) -> &'static str {
    match error {
        ClientError::NoNode { .. } => {
            "; start one with `alluvium start`, or specify one with --addr"
        }
        // A node that went away is indistinguishable from one that requires TLS.
        ClientError::Unanswered { .. } => "; if the node uses TLS, pass --tls or --certs-dir",
        ClientError::BadAddress { .. }
        | ClientError::NotTrusted { .. }
        | ClientError::Broken { .. }
        | ClientError::Refused { .. }
        | ClientError::Garbled { .. } => "",
    }
}

fn is_broken_pipe(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::BrokenPipe
}

/// Prints a line to standard error, apart from the command's output. Messages quote names and
/// values, so control characters are escaped.
pub(crate) fn say(line: &str) {
    // A failure to write to standard error cannot be reported.
    let _ = writeln!(std::io::stderr().lock(), "{}", escaped_lines(line));
}

/// Prints a notice from the node to standard error.
pub(crate) fn say_notice(notice: &str) {
    say(&format!("notice: {notice}"));
}
