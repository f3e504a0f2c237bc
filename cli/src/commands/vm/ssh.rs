//! `clusterctl vm ssh`: the system's own ssh, whose connection is `clusterctl vm connect`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tonic::transport::Channel;

use crate::args::Global;
use crate::connect::Session;
use crate::failure::{Exit, Failure};

/// Runs ssh in place of this process, so that terminal, signals and exit code are its own.
pub(super) async fn run(
    session: &Session,
    client: &mut VmsClient<Channel>,
    vm: String,
    user: Option<String>,
    command: Vec<String>,
) -> Result<(), Failure> {
    // As ssh takes it: -l counts for more.
    let (user, vm) = match vm.rsplit_once('@') {
        Some((name, vm)) => (user.or_else(|| Some(name.to_owned())), vm.to_owned()),
        None => (user, vm),
    };
    let what = format!("log in to vm {vm}");
    let vm = session.call(&what, client.show(v1::ShowVmRequest { vm })).await?;
    let own = std::env::current_exe().unwrap_or_else(|_| "clusterctl".into());
    let mut ssh = Command::new("ssh");
    ssh.arg("-o").arg(format!("ProxyCommand={}", proxy_command(&own, &session.global, &vm.name)));
    // Another VM of this name, or another host, has other keys, and connections of its own that ssh may share
    // (ControlPath): the id tells them apart.
    for option in ["HostName", "HostKeyAlias"] {
        ssh.arg("-o").arg(format!("{option}=holdfast-{}", vm.id));
    }
    // The cluster has shown who it is, and leads to this very VM: a person could check its first key by nothing better.
    ssh.args(["-o", "StrictHostKeyChecking=accept-new"]);
    if let Some(user) = user {
        ssh.arg("-l").arg(user);
    }
    ssh.arg(vm.name);
    if !command.is_empty() {
        ssh.arg("--").args(command);
    }
    let error = ssh.exec();
    Err(Failure::new(Exit::Failed, format!("cannot {what}"))
        .why(format!("cannot run ssh: {error}"))
        .remedy("install the openssh-client package"))
}

/// This program, connected to the same cluster, as ssh has a shell run it. A `%` is ssh's, two stand for one.
fn proxy_command(own: &Path, global: &Global, vm: &str) -> String {
    let mut words = vec![own.display().to_string()];
    if let Some(socket) = &global.socket {
        words.extend(["--socket".to_owned(), socket.display().to_string()]);
    }
    if let Some(context) = &global.context {
        words.extend(["--context".to_owned(), context.clone()]);
    }
    words.extend(["vm", "connect", vm, "22"].map(str::to_owned));
    let quoted = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")));
    quoted.collect::<Vec<_>>().join(" ").replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn ssh_connects_by_this_program_to_the_same_cluster() {
        let command = |line: &str| {
            let global = Cli::try_parse_from(line.split(' ')).unwrap().global;
            proxy_command(Path::new("/opt/100%/clusterctl"), &global, "web")
        };
        let own = "'/opt/100%%/clusterctl'";
        assert_eq!(command("clusterctl vm ssh web"), format!("{own} 'vm' 'connect' 'web' '22'"));
        let other = command("clusterctl --context ann's vm ssh web");
        assert_eq!(other, format!(r"{own} '--context' 'ann'\''s' 'vm' 'connect' 'web' '22'"));
        let other = command("clusterctl vm ssh web --socket /a");
        assert!(other.contains("'--socket' '/a'"), "{other}");
    }
}
