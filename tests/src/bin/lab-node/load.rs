//! Has a guest's probe put its disk and the network between it and this node under load.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context, ensure};
use tests::guest::load::{CHUNK, DiskLoad, Load, TIME};

/// One load after the other; prints what they came to.
pub(crate) fn load(address: SocketAddr) -> anyhow::Result<()> {
    // Not for the record: a guest that has just booted has more to do, and has not touched its memory yet.
    to_guest(address)?;
    from_guest(address)?;
    let load = Load {
        disk: on_disk(address)?,
        to_guest_mib_s: to_guest(address)?,
        from_guest_mib_s: from_guest(address)?,
    };
    println!("{}", serde_json::to_string(&load)?);
    Ok(())
}

fn to_guest(address: SocketAddr) -> anyhow::Result<f64> {
    let mut guest = ask(address, "take")?;
    let chunk = vec![0; CHUNK];
    let begin = Instant::now();
    while begin.elapsed() < TIME {
        guest.write_all(&chunk)?;
    }
    guest.shutdown(Shutdown::Write)?;
    let taken = answer(guest)?;
    Ok(mib_s(taken.trim().parse()?, begin))
}

fn from_guest(address: SocketAddr) -> anyhow::Result<f64> {
    let mut guest = ask(address, "give")?;
    let mut chunk = vec![0; CHUNK];
    let mut taken = 0;
    let begin = Instant::now();
    while begin.elapsed() < TIME {
        let count = guest.read(&mut chunk)?;
        ensure!(count > 0, "the guest gives no more");
        taken += count as u64;
    }
    Ok(mib_s(taken, begin))
}

fn on_disk(address: SocketAddr) -> anyhow::Result<DiskLoad> {
    let answer = answer(ask(address, "disk")?)?;
    serde_json::from_str(&answer).with_context(|| format!("the guest answers {answer:?}"))
}

fn ask(address: SocketAddr, question: &str) -> io::Result<TcpStream> {
    let mut guest = TcpStream::connect(address)?;
    guest.write_all(format!("{question}\n").as_bytes())?;
    Ok(guest)
}

fn answer(guest: TcpStream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(guest).read_line(&mut line)?;
    Ok(line)
}

fn mib_s(bytes: u64, since: Instant) -> f64 {
    bytes as f64 / f64::from(1 << 20) / since.elapsed().as_secs_f64()
}
