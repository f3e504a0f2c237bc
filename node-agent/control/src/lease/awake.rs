//! Keeps the rest of the agent answering while one of its threads waits for a disk.
//!
//! tokio's workers take turns at waiting for what comes from the network, and for time to pass. The one whose turn
//! it is goes on with the task that was woken, and the others sleep on: if that task then hangs, for example in a
//! write to a disk that takes none, nobody looks at the network any more, though only one of the threads hangs
//! (<https://github.com/tokio-rs/tokio/issues/4730>). A task that comes from outside wakes another worker, which then
//! takes that turn.

use tokio::runtime::Handle;

/// Has a worker of this runtime look, if all that could do so sleep. To be called again and again, from a thread that
/// is not one of them.
pub(super) fn keep_awake(runtime: &Handle) {
    drop(runtime.spawn(async {}));
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn one_thread_that_hangs_stops_no_other() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || {
            let here = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let there = listener.accept().unwrap().0;
            there.set_nonblocking(true).unwrap();
            (here, there)
        };
        let ((mut hangs, of_hangs), (mut echoed, of_echo)) = (connect(), connect());
        let (hung, hanging) = mpsc::channel();
        let (disk, no_answer) = mpsc::channel::<()>();
        runtime.spawn(async move {
            let mut socket = tokio::net::TcpStream::from_std(of_hangs).unwrap();
            socket.read_u8().await.unwrap();
            hung.send(()).unwrap();
            let _ = no_answer.recv();
        });
        runtime.spawn(async move {
            let (mut from, mut to) = tokio::net::TcpStream::from_std(of_echo).unwrap().into_split();
            tokio::io::copy(&mut from, &mut to).await.unwrap();
        });
        // Both sleep, one of them at the network: that one goes on with the task that hangs.
        let metrics = runtime.metrics();
        while (0..2).any(|worker| metrics.worker_park_unpark_count(worker).is_multiple_of(2)) {
            std::thread::yield_now();
        }
        hangs.write_all(b"!").unwrap();
        hanging.recv().unwrap();

        echoed.set_read_timeout(Some(Duration::from_millis(10))).unwrap();
        echoed.write_all(b"?").unwrap();
        let answered = (0..2_000).any(|_| {
            keep_awake(runtime.handle());
            echoed.read_exact(&mut [0]).is_ok()
        });
        assert!(answered, "nobody looks at the network");
        drop(disk);
    }
}
