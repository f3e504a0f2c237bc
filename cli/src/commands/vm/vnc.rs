//! `clusterctl vm vnc`: a local listener that connects VNC viewers to a VM's display.
//!
//! A viewer acts with the rights of whoever runs the command, and other users of the machine can
//! reach a loopback port. So a TCP viewer needs a password, and a Unix viewer the same user ID.

mod auth;
mod relay;

use std::fs::Permissions;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

use self::auth::Password;
use self::relay::Display;
use super::name_of;
use crate::args::Format;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::output;

/// Connections to the TCP port at a time. The others wait.
const CONNECTIONS_MAX: usize = 64;
/// Viewers ask for the password after they have connected.
const LOGIN_LIMIT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or numeric ID of the VM
    vm: String,
    /// Loopback address and port to listen on; port 0 is any free port
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = loopback)]
    listen: SocketAddr,
    /// Listen on a new Unix socket instead, which only you can use and which needs no password
    #[arg(long, value_name = "PATH", conflicts_with = "listen")]
    unix: Option<PathBuf>,
}

fn loopback(text: &str) -> Result<SocketAddr, &'static str> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(_) => Err("VNC is not encrypted: use a loopback address, and forward the port with SSH"),
        Err(_) => Err("expected an address and a port, such as 127.0.0.1:5900"),
    }
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let vm = name_of(session, args.vm).await?;
    // A missing right or display is reported now, and not when the first viewer connects.
    drop(Display::open(session, &vm).await?);
    let interrupted = crate::wait::interrupt();
    let mut terminated = signal(SignalKind::terminate()).map_err(|error| {
        Failure::new(Exit::Failed, "cannot listen for signals").why(error.to_string())
    })?;
    let serving = async {
        match &args.unix {
            Some(path) => serve_unix(session, &vm, path).await,
            None => serve_tcp(session, &vm, args.listen).await,
        }
    };
    let what = format!("serve the display of vm {vm}");
    tokio::select! {
        outcome = session.within(&what, serving) => outcome,
        () = interrupted => Ok(()),
        _ = terminated.recv() => Ok(()),
    }
}

async fn serve_tcp(session: &Session, vm: &str, address: SocketAddr) -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::new(Exit::Failed, format!("cannot listen on {address}")).why(error.to_string())
    };
    let password = Password::random().map_err(|error| {
        Failure::new(Exit::Failed, "cannot make a password").why(error.to_string())
    })?;
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?.to_string();
    let ready = json!({ "vm": vm, "address": bound, "password": password.text() });
    announce(session, &ready, &[("address", bound), ("password", password.text())])?;
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let (viewer, _) = listener.accept().await.map_err(failed)?;
        let (session, vm, password) = (session.clone(), vm.to_owned(), password.clone());
        tokio::spawn(async move {
            report(tcp_viewer(&session, &vm, &password, viewer).await);
            drop(slot);
        });
    }
    Ok(())
}

async fn tcp_viewer(
    session: &Session,
    vm: &str,
    password: &Password,
    mut viewer: TcpStream,
) -> Result<(), Failure> {
    let _ = viewer.set_nodelay(true);
    let login = tokio::time::timeout(LOGIN_LIMIT, auth::challenge(&mut viewer, password)).await;
    let Ok(Ok(login)) = login else { return Ok(()) };
    let opened = match login.is_correct {
        true => Display::open(session, vm).await,
        false => Err(Failure::new(Exit::Refused, "refused a viewer").why("wrong password")),
    };
    let refusal = opened.as_ref().err().map(|it| it.why.clone().unwrap_or_default());
    let told = login.finish(&mut viewer, refusal.as_deref()).await;
    let mut display = opened?;
    if told.is_err() {
        return Ok(());
    }
    display.skip_security().await;
    display.relay(viewer).await
}

/// Removes the socket when the command ends.
#[derive(Debug)]
struct Bound<'a>(&'a Path);

impl Drop for Bound<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.0);
    }
}

async fn serve_unix(session: &Session, vm: &str, path: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::file("listen on", path, &error);
    let listener = UnixListener::bind(path).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => failed(error).remedy("remove the file, or name another"),
        _ => failed(error),
    })?;
    let _bound = Bound(path);
    std::fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(failed)?;
    let shown = path.display().to_string();
    let ready = json!({ "vm": vm, "socket": shown });
    announce(session, &ready, &[("socket", shown)])?;
    let user = nix::unistd::geteuid().as_raw();
    loop {
        let (viewer, _) = listener.accept().await.map_err(failed)?;
        // Another user may have connected before the mode was set.
        if viewer.peer_cred().is_ok_and(|peer| [user, 0].contains(&peer.uid())) {
            let (session, vm) = (session.clone(), vm.to_owned());
            tokio::spawn(async move { report(unix_viewer(&session, &vm, viewer).await) });
        }
    }
}

async fn unix_viewer(session: &Session, vm: &str, viewer: UnixStream) -> Result<(), Failure> {
    Display::open(session, vm).await?.relay(viewer).await
}

/// JSON is one line, so that a script can read it while the command runs.
fn announce(
    session: &Session,
    ready: &serde_json::Value,
    fields: &[(&str, String)],
) -> Result<(), Failure> {
    match session.global.output {
        Format::Json => output::line(&ready.to_string())?,
        format => output::print(format, ready, |_| output::fields(fields.iter().cloned()))?,
    }
    eprintln!("waiting for VNC viewers; press Ctrl-C to stop");
    Ok(())
}

/// One viewer's failure does not end the command.
fn report(outcome: Result<(), Failure>) {
    if let Err(failure) = outcome {
        eprintln!("{failure}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        assert!(loopback("127.0.0.1:5900").is_ok() && loopback("[::1]:0").is_ok());
        for text in ["0.0.0.0:5900", "[::]:5900", "192.0.2.1:5900", "5900"] {
            assert!(loopback(text).is_err(), "{text}");
        }
    }
}
