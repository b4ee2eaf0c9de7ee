//! The commands that need server internals, which the `cli` crate does not link.

mod init;
mod recover;
mod restore;

use alluvium_cli::command::ServerCommands;

/// The implementations that [`alluvium_cli::command::run`] calls.
pub const SERVER_COMMANDS: ServerCommands = ServerCommands {
    init: |runtime, args| runtime.block_on(init::run(args)),
    recover: recover::recover,
    restore: |runtime, args| runtime.block_on(restore::restore(args)),
};
