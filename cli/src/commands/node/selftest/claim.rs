//! The configuration file that admits one self-test at a time, and tells the next one what a killed
//! run has left. Its owner rewrites it regularly, so telling a live run from a dead one compares no
//! clocks.

use std::convert::Infallible;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::refusal;
use super::resources::{Run, random_id};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::files::{Change, Committed, Files, Read};

pub(super) const KEY: &str = "selftest.lock";
const RENEW_EVERY: Duration = Duration::from_secs(5);
const ABANDONED_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// Identifies the process that renews the record. Absent: its cleanup failed, and it has ended.
    owner: Option<String>,
    renewals: u64,
    run: Run,
}

#[derive(Debug)]
pub(super) struct Claim<'a> {
    session: &'a Session,
    owner: String,
    pub(super) run: Run,
}

/// The run whose process has ended without a cleanup, and the revision of its record.
///
/// # Errors
/// If another run is alive.
pub(super) async fn abandoned(session: &Session) -> Result<Option<(Run, u64)>, Failure> {
    let Some((record, revision)) = read(session).await? else { return Ok(None) };
    if record.owner.is_some() {
        let limit_s = ABANDONED_AFTER.as_secs();
        eprintln!("waiting up to {limit_s} s to see whether {} is running", record.run.name());
        let began = Instant::now();
        while began.elapsed() < ABANDONED_AFTER {
            sleep(Duration::from_millis(500)).await;
            match read(session).await? {
                None => return Ok(None),
                Some((_, present)) if present != revision => return Err(busy()),
                Some(_) => {}
            }
        }
    }
    Ok(Some((record.run, revision)))
}

impl<'a> Claim<'a> {
    /// Replaces the record of this revision; 0: there is none.
    pub(super) async fn take(
        session: &'a Session,
        run: Run,
        revision: u64,
    ) -> Result<Self, Failure> {
        let owner = random_id()?;
        let record = Record { owner: Some(owner.clone()), renewals: 0, run };
        if !write(session, Some(&record), revision).await? {
            return Err(busy());
        }
        Ok(Self { session, owner, run: record.run })
    }

    /// Renews the claim until `work` is done.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            outcome = work => outcome,
            never = self.keep_renewing() => match never {},
        }
    }

    /// Errors are left to the test, which uses the same cluster. A run that loses its claim fails
    /// when the new owner deletes its VMs.
    async fn keep_renewing(&self) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            if let Ok(Some((mut record, revision))) = self.own().await {
                record.renewals += 1;
                let _ = write(self.session, Some(&record), revision).await;
            }
        }
    }

    /// Deletes the record, or leaves it to the next run if the cleanup has failed.
    pub(super) async fn release(&self, is_clean: bool) -> Result<(), Failure> {
        // A renewal that was under way can land between the read and the write.
        while let Some((record, revision)) = self.own().await? {
            let left = (!is_clean).then_some(Record { owner: None, ..record });
            if write(self.session, left.as_ref(), revision).await? {
                break;
            }
        }
        Ok(())
    }

    async fn own(&self) -> Result<Option<(Record, u64)>, Failure> {
        let found = read(self.session).await?;
        Ok(found.filter(|(record, _)| record.owner.as_ref() == Some(&self.owner)))
    }
}

async fn read(session: &Session) -> Result<Option<(Record, u64)>, Failure> {
    let (file, _) = Files::new(session).get(KEY, Read::Linearizable).await?;
    let Some(file) = file else { return Ok(None) };
    match serde_json::from_slice::<Record>(&file.content) {
        Ok(record) if record.run.is_valid() => Ok(Some((record, file.revision))),
        _ => Err(refusal(Exit::Refused, format!("the file {KEY} was not written by a self-test"))
            .remedy(format!("remove it with `clusterctl config rm {KEY}`"))),
    }
}

/// False if the file does not have the expected revision.
async fn write(session: &Session, record: Option<&Record>, expected: u64) -> Result<bool, Failure> {
    let what = format!("write {KEY}");
    let failed = |why: String| Failure::new(Exit::Failed, format!("cannot {what}")).why(why);
    let content = record.map(serde_json::to_vec).transpose();
    let content = content.map_err(|error| failed(error.to_string()))?;
    let change = Change { key: KEY.to_owned(), expected, content };
    let committed = Files::new(session).commit(&what, vec![change], false).await?;
    let Committed::Refused(refusals) = committed else { return Ok(true) };
    match refusals.into_iter().find(|it| it.present_revision.is_none()) {
        Some(refused) => Err(failed(refused.reason)),
        None => Ok(false),
    }
}

fn busy() -> Failure {
    refusal(Exit::Refused, "another self-test is running in this cluster")
        .reason(proto::Reason::Conflict)
        .remedy(format!("wait until it ends; `clusterctl config history {KEY}` shows who runs it"))
}
