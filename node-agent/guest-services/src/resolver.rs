//! Serves DNS over UDP and TCP, and forwards outside names to the node's resolvers. Nothing is
//! cached, so no guest can poison another's answers.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use crate::directory::Directory;
use crate::dns::{self, Resolution};
use crate::wire;

const RESOLVER_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Prevents a busy loop if an error persists.
pub(crate) const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// A job is a forwarded query or a TCP connection, and has a thread.
const MAX_JOBS: usize = 512;
pub(crate) const MAX_JOBS_PER_GUEST: usize = 64;
const STACK_BYTES: usize = 256 << 10;
const MAX_MESSAGE_BYTES: usize = 65_535;

type Exchange = fn(SocketAddr, &[u8]) -> io::Result<Vec<u8>>;

/// The state that the threads share.
#[derive(Debug)]
pub(crate) struct Shared {
    directory: Mutex<Arc<Directory>>,
    jobs: Mutex<BTreeMap<IpAddr, usize>>,
    /// The index of the resolver that answered last. It is asked first.
    preferred: AtomicUsize,
}

/// Counts as one of a guest's jobs until it is dropped.
#[derive(Debug)]
pub(crate) struct Job {
    shared: Arc<Shared>,
    guest: IpAddr,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(crate) fn new(directory: Directory) -> Arc<Self> {
        let directory = Mutex::new(Arc::new(directory));
        Arc::new(Self { directory, jobs: Mutex::default(), preferred: AtomicUsize::new(0) })
    }

    pub(crate) fn directory(&self) -> Arc<Directory> {
        lock(&self.directory).clone()
    }

    pub(crate) fn replace(&self, directory: Directory) {
        *lock(&self.directory) = Arc::new(directory);
    }

    /// Returns `None` if the guest or the network has reached its limit.
    pub(crate) fn admit(self: &Arc<Self>, guest: IpAddr) -> Option<Job> {
        // A guest may use any number of link-local addresses, so they all share one limit.
        let is_in_subnet = self.directory().network.contains(guest);
        let guest = if is_in_subnet { guest } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        let mut jobs = lock(&self.jobs);
        let own = jobs.get(&guest).copied().unwrap_or(0);
        if own >= MAX_JOBS_PER_GUEST || jobs.values().sum::<usize>() >= MAX_JOBS {
            return None;
        }
        jobs.insert(guest, own + 1);
        Some(Job { shared: Arc::clone(self), guest })
    }

    /// Drops the work if a limit is reached. The guest then retries.
    fn spawn(self: &Arc<Self>, guest: IpAddr, work: impl FnOnce(&Self) + Send + 'static) {
        let Some(job) = self.admit(guest) else { return };
        let _ = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            work(&job.shared);
            drop(job);
        });
    }

    fn forward(&self, query: &[u8], exchange: Exchange) -> Option<Vec<u8>> {
        let directory = self.directory();
        let (first, count) = (self.preferred.load(Ordering::Relaxed), directory.resolvers.len());
        (0..count).map(|step| (first + step) % count).find_map(|index| {
            let reply = exchange(directory.resolvers[index], query).ok();
            let reply = reply.filter(|reply| dns::is_answer(query, reply))?;
            self.preferred.store(index, Ordering::Relaxed);
            Some(reply)
        })
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let mut jobs = lock(&self.shared.jobs);
        if let Some(count @ 2..) = jobs.remove(&self.guest) {
            jobs.insert(self.guest, count - 1);
        }
    }
}

pub(crate) fn serve_udp(shared: &Arc<Shared>, socket: UdpSocket) {
    let socket = Arc::new(socket);
    let mut buffer = [0_u8; 4096];
    loop {
        let Ok((length, guest)) = socket.recv_from(&mut buffer) else {
            thread::sleep(ERROR_PAUSE);
            continue;
        };
        match shared.directory().resolve(&buffer[..length]) {
            Some(Resolution::Reply(reply)) => {
                let _ = socket.send_to(&reply, guest);
            }
            Some(Resolution::Forward { failure }) => {
                let (socket, query) = (Arc::clone(&socket), buffer[..length].to_vec());
                shared.spawn(guest.ip(), move |shared| {
                    let reply = shared.forward(&query, exchange_udp).unwrap_or(failure);
                    let _ = socket.send_to(&reply, guest);
                });
            }
            None => {}
        }
    }
}

pub(crate) fn serve_tcp(shared: &Arc<Shared>, listener: &TcpListener) {
    loop {
        match listener.accept() {
            Ok((stream, guest)) => shared.spawn(guest.ip(), move |shared| {
                let _ = serve_connection(shared, &stream);
            }),
            Err(_) => thread::sleep(ERROR_PAUSE),
        }
    }
}

fn serve_connection(shared: &Shared, stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    loop {
        let query = read_message(stream)?;
        let resolution = shared.directory().resolve(&query);
        let reply = match resolution {
            Some(Resolution::Reply(reply)) => reply,
            Some(Resolution::Forward { failure }) => {
                shared.forward(&query, exchange_tcp).unwrap_or(failure)
            }
            None => return Ok(()),
        };
        write_message(stream, &reply)?;
    }
}

/// Each query has a new socket, and so a random source port.
fn exchange_udp(resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from(unbound(resolver)?);
    socket.connect(resolver)?;
    socket.set_read_timeout(Some(RESOLVER_TIMEOUT))?;
    socket.send(query)?;
    let mut reply = vec![0; MAX_MESSAGE_BYTES];
    let length = socket.recv(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}

/// The standard library would call `bind`, which the process may not.
fn unbound(peer: SocketAddr) -> nix::Result<OwnedFd> {
    let family = if peer.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None::<SockProtocol>)
}

fn exchange_tcp(resolver: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let stream = TcpStream::connect_timeout(&resolver, RESOLVER_TIMEOUT)?;
    stream.set_read_timeout(Some(RESOLVER_TIMEOUT))?;
    stream.set_write_timeout(Some(RESOLVER_TIMEOUT))?;
    write_message(&stream, query)?;
    read_message(&stream)
}

pub(crate) fn read_message(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut message)?;
    Ok(message)
}

pub(crate) fn write_message(mut stream: &TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&wire::join(&[&length.to_be_bytes(), message]))
}
