//! A member whose database is damaged gets another copy from the others, and stays who it is. For a
//! stopped member's data folder.
//!
//! ```text
//!   the leader: it has no vote ──► the old database is set aside ──► the next agent makes an
//!                                  log/rebuilding is written         empty one, catches up,
//!                                                                    and gets its vote again
//! ```
//!
//! # Why its id may stay
//!
//! Raft counts on a voter to keep its log and its votes. So before anything is given up here, the
//! others commit an entry, in a term T, by which this node has no vote. Those who store it
//! overlap every majority of the voters until then, without this node. Whatever was committed with its
//! help is in their logs before that entry.
//!
//! That alone is not enough. Whoever was cut off before still counts this node as a voter, perhaps
//! by a membership that is long superseded: of the voters A, B and C, C fell silent and D took its
//! seat, then A is rebuilt; C comes back, and with the vote of an empty A it would be a leader by a
//! majority of the old three, beside B and D. A with its log would have refused. So what it forgot
//! is replaced by what supersedes it ([`Resume`]):
//!
//! - Its new log begins with a vote for the leader of T. It takes nothing from leaders of earlier
//!   terms.
//! - It elects nobody, and does not stand itself, until that entry is applied and on its disk (on its way
//!   there it passes memberships in which it had a vote; the first node one in which it was alone). From then
//!   on its log refuses whoever does not have it. A leader of T or later has it: none of them was
//!   elected without a node that did.
//! - A candidate of a term after T may have its old vote. That one has neither the entry nor, perhaps,
//!   memberships before it; in each majority that it counts by is another node that has, and
//!   refuses it.
//!
//! So this holds for any number of nodes that are rebuilt, at once or not. All the same it is done
//! one after the other: until a node has caught up there is one copy less than there seem to be.
//! That it has not is in the membership; it gets no vote while that stands there.
//!
//! It also answers nothing from its copy until then.
//!
//! Each step can be repeated: where it was interrupted, the folder is as it was, or agents refuse
//! it. A node that lost its vote and kept its database goes on with that, and gets its vote again.
//! The old database is kept until a whole one takes its place: if the others are lost meanwhile, it
//! is what `node-agent recover` finds here ([`replaced`]).

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::config::ClusterConfig;
use crate::consensus::rebuild::{MARK, begins, is_under_way, others};
use crate::consensus::{Forward, Forwarded, MemberNode, Resume, ask};
use crate::error::OpenError;
use crate::identity::{Identity, any_node, write_private};
use crate::machine::encode;
use crate::recovery::recover::{lock_member, own_tls};
use crate::storage::{Frozen, LOG, STATE, refuse_newer, sync_dir};
use crate::tls::channel;

/// Where the old database is kept.
const KEPT: &str = "before-rebuild";
/// For so long the others are asked again: they may be electing a leader.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

/// Why a member's database was not replaced. It can be tried again.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// There is nothing to replace.
    #[error("{} belongs to no cluster", .0.display())]
    NoMember(PathBuf),
    /// There is no need.
    #[error("the database in {} is not damaged: start the agent; to replace it anyway (if \
        `clusterctl cluster verify` reports that it differs from the other copies), add --force", .0.display())]
    Whole(PathBuf),
    /// There is nobody to ask.
    #[error(
        "no other member is known. If there is one, give its address with --from HOST:PORT. If \
         this node was the only member, there is no other copy: empty {} and restore a backup \
         (`clusterctl cluster restore FILE`)", .0.display()
    )]
    Alone(PathBuf),
    /// What came of asking, by address.
    #[error(
        "the other members did not remove this node's vote: {}. A rebuild needs the leader and a \
         majority of the other voters. If the leader has another address (see `clusterctl cluster \
         status` on another node), give it with --from HOST:PORT. If the quorum is permanently \
         lost, see `node-agent recover` on one of the other members", .0.join("; ")
    )]
    Refused(Vec<String>),
    /// The data folder.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// Has a member begin anew with an empty database, which the others fill once its agent runs. The
/// answer is where the old one is kept. `from`: the address of a member that is asked first.
/// `force`: also where the database can be read.
///
/// # Errors
/// [`RebuildError`]
pub async fn rebuild(
    config: &ClusterConfig,
    from: Option<&str>,
    force: bool,
) -> Result<PathBuf, RebuildError> {
    let folder = &config.data_dir;
    let member = lock_member(folder)?;
    let (_lock, identity) = member.ok_or_else(|| RebuildError::NoMember(folder.clone()))?;
    // This release could not use a new copy either.
    refuse_newer(folder)?;
    if !force && is_whole(config).await? {
        return Err(RebuildError::Whole(folder.clone()));
    }
    let known = others(folder);
    let addresses: Vec<&str> = from.into_iter().chain(known.lines()).collect();
    if addresses.is_empty() {
        return Err(RebuildError::Alone(folder.clone()));
    }
    let resume = give_up_vote(config, &identity, &addresses).await?;
    let kept = set_aside(folder, &resume);
    Ok(kept.map_err(|source| OpenError::Io { path: folder.clone(), source })?)
}

/// Whether the database can be read to its end, or is replaced already.
async fn is_whole(config: &ClusterConfig) -> Result<bool, OpenError> {
    if begins(&config.data_dir) {
        return Ok(true);
    }
    let (folder, boot) = (config.data_dir.clone(), config.host.boot_id());
    let looking = tokio::task::spawn_blocking(move || Frozen::open(&folder, &boot).map(drop));
    match looking.await.map_err(|error| OpenError::Raft(error.to_string()))? {
        Ok(()) => Ok(true),
        Err(OpenError::Corrupt { .. } | OpenError::Unusable { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Asks the members at these addresses, until the one that leads has done it.
async fn give_up_vote(
    config: &ClusterConfig,
    identity: &Identity,
    addresses: &[&str],
) -> Result<Resume, RebuildError> {
    let tls = own_tls(config, identity)?;
    let expect = any_node(&identity.record.cluster_id).ok_or_else(|| OpenError::Unusable {
        path: config.data_dir.clone(),
        detail: "its cluster's id is not valid".to_owned(),
    })?;
    let member = |address: &&str| {
        let there = (*address).to_owned();
        channel(config.host.clone(), tls.clone(), None, move || there.clone(), expect.clone())
    };
    let members: Vec<Channel> = addresses.iter().map(member).collect();
    let id = identity.record.node_id.0;
    // The leader is to find the new copy, too, where this node has moved.
    let node = MemberNode::of(&identity.record.node_name, config);
    let asked = [Forward::Describe { id, node }, Forward::BeginAnew { id }];
    let until = Instant::now() + PATIENCE;
    loop {
        let mut said = Vec::new();
        for (address, member) in addresses.iter().zip(&members) {
            match ask_all(member, &asked, config.request_timeout * 2).await {
                Forwarded::Anew(resume) => return Ok(resume),
                answer => said.push(format!("{address}: {}", in_words(answer))),
            }
        }
        if Instant::now() >= until {
            return Err(RebuildError::Refused(said));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks for one after the other, as long as each is done; the last answer.
async fn ask_all(member: &Channel, asked: &[Forward], limit: Duration) -> Forwarded {
    // That this node was removed is in the answer's words.
    let removed = watch::channel(false).0;
    for asked in asked {
        match ask(member.clone(), asked, limit, &removed).await {
            Forwarded::Done => {}
            other => return other,
        }
    }
    Forwarded::Done
}

fn in_words(answer: Forwarded) -> String {
    match answer {
        Forwarded::NotLeader { leader: Some(id) } => format!("it is not the leader; node {id} is"),
        Forwarded::NotLeader { leader: None } => "it knows no leader".to_owned(),
        Forwarded::QuorumAtRisk { left, voters } => {
            format!("only {left} of {voters} voters answer")
        }
        Forwarded::DiskFull { folder, .. } => format!("its disk is full ({folder})"),
        Forwarded::Unavailable(why) | Forwarded::Unknown(why) | Forwarded::Refused(why) => why,
        other => other.to_string(),
    }
}

/// Moves the old database away, and has the next agent make an empty one.
fn set_aside(folder: &Path, resume: &Resume) -> io::Result<PathBuf> {
    let kept = folder.join(KEPT);
    DirBuilder::new().recursive(true).mode(0o700).create(&kept)?;
    // Before anything is moved: where there is no room for it, all stays as it is.
    let (new, half) = (kept.join("new"), kept.join("half"));
    remove(&new)?;
    fs::create_dir(&new)?;
    write_private(&new.join(MARK), &encode(resume)?)?;
    // What never caught up does not take the place of what was there before it. The mark, by which
    // an attempt that was interrupted here knows that, goes last.
    let is_half = fs::exists(folder.join(LOG).join(MARK))?;
    for part in [STATE, LOG] {
        let old = folder.join(part);
        let aside = if is_half { half.clone() } else { kept.join(part) };
        if fs::exists(&old)? {
            remove(&aside)?;
            fs::rename(old, aside)?;
        }
    }
    fs::rename(new, folder.join(LOG))?;
    sync_dir(folder)?;
    remove(&half)?;
    Ok(kept)
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Where a member has its last whole database, while the one in its place has not caught up yet.
pub(crate) fn replaced(folder: &Path) -> Option<PathBuf> {
    is_under_way(folder).then(|| folder.join(KEPT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::Vote;
    use crate::consensus::rebuild::end;

    #[test]
    fn a_copy_that_never_caught_up_takes_no_whole_ones_place() -> io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let folder = temporary.path();
        let since = |index| Resume { vote: Vote::new(1, 2), index };
        let write = |text: &str| {
            for part in [LOG, STATE] {
                fs::create_dir_all(folder.join(part))?;
                fs::write(folder.join(part).join("rows"), text)?;
            }
            io::Result::Ok(())
        };
        let keeps = |text: &str| {
            for part in [LOG, STATE] {
                let kept = fs::read_to_string(folder.join(KEPT).join(part).join("rows"))?;
                assert_eq!(kept, text, "{part}");
            }
            io::Result::Ok(())
        };
        write("whole")?;
        assert_eq!(replaced(folder), None);
        set_aside(folder, &since(3))?;
        assert!(begins(folder));
        for is_interrupted in [false, true] {
            write("half")?;
            assert!(!begins(folder));
            if is_interrupted {
                fs::remove_dir_all(folder.join(STATE))?;
            }
            set_aside(folder, &since(4))?;
            assert!(begins(folder));
            assert_eq!(replaced(folder), Some(folder.join(KEPT)));
            keeps("whole")?;
        }
        write("new")?;
        end(folder)?;
        set_aside(folder, &since(5))?;
        keeps("new")
    }
}
