//! Tests that the Rust paths and the `node-agent` command line of the commits 9e770f0 and
//! 8b4ac98 still exist. The lists are frozen; see docs/reference/compatibility.md.

mod paths;
mod paths_8b4ac98;

use std::process::Command;

/// The flags that the agent and both subcommands take, with sample values.
const FLAGS: &str = "--config=agent.toml --node-name=n1 --listen=127.0.0.1:1 \
    --enrol-listen=127.0.0.1:2 --advertise=n1:1 --enrol-advertise=n1:2 \
    --migration-address=127.0.0.1 --data-dir=data --run-dir=run --socket=agent.sock \
    --watchdog=none --allow-ha-without-watchdog --uid-base=1000 --zone=a --witness \
    --lease-ms=10000 --log-json --web-listen=off";

/// Checks that `node-agent` accepts the arguments. It parses them in order and exits at the final
/// `--help`, so no agent starts.
fn parse(arguments: &str) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_node-agent"));
    let output = command.args(arguments.split_whitespace()).arg("--help").output().unwrap();
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn released_agent_commands_and_flags_exist() {
    for command in ["", "rebuild --from=n2:1 --force", "recover --name=prod --confirm=prod/n1"] {
        assert_eq!(parse(&format!("{command} {FLAGS}")), Ok(()));
    }
    for flag in ["-h", "-V", "--version"] {
        assert_eq!(parse(flag), Ok(()));
    }
}

#[test]
fn an_unknown_agent_command_or_flag_is_reported() {
    for arguments in ["absent", "--absent", "rebuild --force --absent"] {
        assert!(parse(arguments).unwrap_err().contains("absent"), "{arguments}");
    }
}
