//! Keeps the [`Directory`] current, and writes the private records.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Consistency, StoreError, Txn};
use futures::StreamExt as _;
use proto::{Level, Reason, Revision, keys};

use super::directory::ENDED;
use super::{Account, Directory, Logins, Principal, Ticket, UserId, lock, now_unix_s};
use crate::failure::Failure;
use crate::host::telemetry::LastFailure;
use crate::store::json;

const PAUSE: Duration = Duration::from_millis(200);
const TRIES: usize = 32;
/// How long a logout waits for the other nodes to learn of it.
const LOGOUT_WAIT: Duration = Duration::from_secs(2);
/// The record of a logout outlives its session by this, in case a node's clock is behind.
const CLOCK_MARGIN_S: u64 = 86_400;
/// With this many records of logouts, a further logout ends all of its user's sessions instead.
const ENDED_MAX: usize = 10_000;

impl Logins {
    /// Reads the directory again if this node has applied a change of it.
    pub async fn refresh(&self) -> Result<(), StoreError> {
        self.read(false, false).await
    }

    /// As [`Logins::refresh`], after a quorum has confirmed that this node is up to date.
    pub(in crate::access) async fn confirm(&self) -> Result<(), StoreError> {
        self.realms().reload().await?;
        self.read(true, false).await
    }

    /// Has a quorum confirm the rights of users and certificates.
    pub async fn catch_up(&self) -> Result<(), StoreError> {
        self.access.catch_up(&self.store).await
    }

    async fn read(&self, confirm: bool, always: bool) -> Result<(), StoreError> {
        let (state, cluster) = (self.state(), self.store.cluster());
        let version = Some(Directory::version(cluster).await?);
        let is_current = || {
            let known = self.directory();
            !always && known.version >= version && (known.confirmed || !confirm)
        };
        if is_current() {
            return Ok(());
        }
        let _reading = state.reading.lock().await;
        if is_current() {
            return Ok(());
        }
        let confirmed = confirm || self.directory().confirmed;
        match Directory::read(cluster, confirmed).await {
            Ok(directory) => {
                state.directory.send_replace(Arc::new(directory));
                Ok(())
            }
            Err(error) => {
                // Refusing everybody is safer than admitting somebody who was revoked.
                state
                    .directory
                    .send_replace(Arc::new(Directory { confirmed, ..Directory::default() }));
                Err(error)
            }
        }
    }

    /// Follows the directory and the realms until the future is dropped.
    pub(in crate::access) async fn follow(&self) {
        let directory = async {
            let mut failure = LastFailure::default();
            loop {
                if let Err(error) = self.follow_once().await
                    && failure.note(&error)
                {
                    tracing::warn!("cannot watch users and tokens: {error}; retrying");
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        futures::join!(self.realms().run(), directory, self.keep_totp_sealed());
    }

    async fn follow_once(&self) -> anyhow::Result<()> {
        let cluster = self.store.cluster();
        let mut logins = cluster.watch(keys::LOGINS_CHANGED, Revision(0))?;
        let mut certificates = cluster.watch(keys::CERTIFICATES, Revision(0))?;
        let mut always = true;
        loop {
            self.read(false, always).await?;
            let batch;
            (batch, always) = tokio::select! {
                batch = logins.next() => (batch, false),
                batch = certificates.next() => (batch, true),
            };
            if batch.transpose()?.is_none() {
                return Ok(());
            }
        }
    }

    /// Changes a user's private record. `edit` may run more than once.
    pub async fn change<T>(
        &self,
        user: &UserId,
        author: &str,
        edit: impl Fn(&mut Account) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (cluster, key) = (self.store.cluster(), user.account_key());
        if cluster.level() < Level(1) {
            return Err(Failure::new(Reason::FeatureLevelTooLow, "users need feature level 1")
                .with_remedy("see `clusterctl cluster upgrade status`"));
        }
        cluster::retry_cas!(TRIES, Failure::contended(format!("user `{user}`")), {
            let stored = cluster.login_record(&key, Consistency::Linearizable).await?;
            let revision = stored.as_ref().map(|kv| kv.mod_revision).unwrap_or_default();
            let mut txn = Txn::new().if_revision(key.as_str(), revision).by(author);
            if user.is_local() {
                // Deleting the document deletes the record, which must not come back.
                let path = keys::user_document(&user.local_name().ok_or_else(|| user.not_found())?);
                let (document, _) = cluster.get(&path, Consistency::Stale).await?;
                txn = txn.if_revision(path, document.ok_or_else(|| user.not_found())?.mod_revision);
            }
            let mut account = match stored {
                None => Account::default(),
                Some(kv) => serde_json::from_slice(&kv.value).map_err(|_| {
                    Failure::new(Reason::DataLoss, format!("the record `{key}` is unreadable"))
                        .with_remedy("delete the user, and create it again")
                })?,
            };
            let result = edit(&mut account)?;
            if self.commit(txn.put(key.as_str(), json(&account))).await? {
                return Ok(result);
            }
        })
    }

    /// Deletes the private record of a realm's user.
    pub async fn forget(&self, user: &UserId, author: &str) -> Result<(), StoreError> {
        self.commit(Txn::new().delete(user.account_key()).by(author)).await.map(drop)
    }

    /// Ends a session here at once, and on the other nodes as soon as there is a quorum.
    pub async fn end(&self, ticket: &Ticket, until_unix_s: u64, author: &str) {
        lock(&self.state().ending).insert(ticket.id.clone());
        self.state().directory.send_modify(|_| {});
        let (logins, ticket, author) = (self.clone(), ticket.clone(), author.to_owned());
        let storing = tokio::spawn(async move {
            while now_unix_s() < until_unix_s {
                match logins.store_end(&ticket, until_unix_s, &author).await {
                    Ok(()) => break,
                    Err(StoreError::Shutdown) => return,
                    Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
                }
            }
            lock(&logins.state().ending).remove(&ticket.id);
        });
        if self.store.cluster().leader().is_some() {
            let _ = tokio::time::timeout(LOGOUT_WAIT, storing).await;
        }
    }

    async fn store_end(
        &self,
        ticket: &Ticket,
        until_unix_s: u64,
        author: &str,
    ) -> Result<(), StoreError> {
        let (directory, past) = (self.directory(), now_unix_s().saturating_sub(CLOCK_MARGIN_S));
        if let Principal::User(user) = &ticket.who
            && directory.ended.values().filter(|until| **until >= past).count() >= ENDED_MAX
        {
            let ended = self.change(user, author, |account| {
                account.password_changes += 1;
                Ok(())
            });
            if ended.await.is_ok() {
                return Ok(());
            }
        }
        let key = format!("{ENDED}{}", ticket.id);
        let mut txn = Txn::new().put(key, json(&until_unix_s)).by(author);
        for (old, _) in directory.ended.iter().filter(|(_, until)| **until < past).take(100) {
            txn = txn.delete(format!("{ENDED}{old}"));
        }
        self.commit(txn).await.map(drop)
    }

    /// Commits, and returns once this node's directory has the change.
    async fn commit(&self, txn: Txn) -> Result<bool, StoreError> {
        let cluster = self.store.cluster();
        let outcome = cluster.login_txn(txn.put(keys::LOGINS_CHANGED, "")).await?;
        self.reach(outcome.revision()).await?;
        Ok(outcome.committed())
    }

    /// Waits until the directory has what was committed at a revision.
    pub async fn reach(&self, revision: Revision) -> Result<(), StoreError> {
        // The read waits for the revision. Its result is not needed.
        let _ = self.store.cluster().get_at(keys::LOGINS_CHANGED, revision).await;
        self.refresh().await
    }
}
