//! A network between two VM processes that a test holds up, or cuts.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Open,
    /// What is sent waits.
    Held,
    /// Until it is mended: also for connections that are made later.
    Cut,
}

/// What the connections of migrations go through.
#[derive(Debug)]
pub(super) struct Link(watch::Sender<Way>);

impl Link {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(Way::Open))
    }

    pub(super) fn hold(&self) {
        self.0.send_replace(Way::Held);
    }

    pub(super) fn cut(&self) {
        self.0.send_replace(Way::Cut);
    }

    /// Carries again, whatever it did.
    pub(super) fn mend(&self) {
        self.0.send_replace(Way::Open);
    }

    pub(super) fn is_cut(&self) -> bool {
        *self.0.borrow() == Way::Cut
    }

    /// What was held goes on.
    pub(super) fn let_go(&self) {
        self.0.send_if_modified(|way| {
            let held = *way == Way::Held;
            if held {
                *way = Way::Open;
            }
            held
        });
    }

    /// An address that leads to `target`.
    pub(super) async fn lead_to(&self, target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let way = self.0.subscribe();
        tokio::spawn(async move {
            while let Ok((source, _)) = listener.accept().await {
                let Ok(target) = TcpStream::connect(&target).await else { return };
                for end in [&source, &target] {
                    end.set_nodelay(true).unwrap();
                }
                let (from_source, to_source) = source.into_split();
                let (from_target, to_target) = target.into_split();
                tokio::spawn(carry(from_source, to_target, way.clone()));
                tokio::spawn(carry(from_target, to_source, way.clone()));
            }
        });
        address
    }
}

/// Carries what comes one way, until it ends or is cut.
async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut way: watch::Receiver<Way>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = tokio::select! {
            read = from.read(&mut buffer) => read.unwrap_or(0),
            () = become_so(&mut way, |way| way == Way::Cut) => 0,
        };
        become_so(&mut way, |way| way != Way::Held).await;
        let is_cut = *way.borrow() == Way::Cut;
        if read == 0 || is_cut || to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}

async fn become_so(way: &mut watch::Receiver<Way>, is_so: impl Fn(Way) -> bool) {
    if way.wait_for(|way| is_so(*way)).await.is_err() {
        // The test is over.
        std::future::pending::<()>().await;
    }
}
