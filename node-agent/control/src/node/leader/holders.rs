//! Which machine holds a node's lease: of all that show the node's certificate, one does.
//!
//! A disk that is copied, or a data folder, makes two machines of one node. Each would be acknowledged,
//! and start the node's VMs. So the first heartbeat of a machine writes it into the configuration
//! ([`proto::keys::lease_holder`]), and only that one is acknowledged.
//!
//! Another one takes its place when nobody can have heard the former one for a whole L: that runs nothing of HA
//! any more. Silence proves nothing of a machine whose lease is lifted (HA is disarmed). What does then: that the
//! same machine has booted since, which the addresses of its network cards and its board's number tell; or a
//! person's `node fence`, after which the first that comes has the lease.
//!
//! Invariant: while the outcome of such a change is not known, nobody is acknowledged for that node.
//!
//! Not covered: a machine that is copied while it runs, with its memory, is the same to everyone. Raft
//! counts the votes of both, if both are asked. VMs that no lease binds run on through a silence: those without HA,
//! and all of a node while HA is disarmed. If a copy takes the node's place meanwhile (while HA is disarmed: one
//! that has the same addresses and number, and was not seen beside the former one), only the locks of their disks
//! keep them apart.

use cluster::Consistency;
use proto::record::LeaseHolder;
use proto::{NodeId, Revision, keys};
use tonic::Status;

use super::fencing::{Fenced, carry_out};
use super::{Leader, confirm, only_just, txn_of};
use crate::node::Node;
use crate::store::json;

/// Who asks for a node's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseRequest {
    /// Nobody has had it.
    First,
    /// The machine that holds it, after a boot: what it ran before is gone, if it is no copy.
    AfterBoot,
    /// Another machine.
    OtherMachine,
}

/// What is known of the machine that holds a node's lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct HolderState {
    /// Nobody can have heard it for a whole L.
    pub(super) silent: bool,
    /// Its lease ends its HA VMs.
    pub(super) binds: bool,
    /// It was heard while others claimed to be the node.
    pub(super) beside: bool,
}

impl LeaseRequest {
    /// Whether who asks may have it.
    ///
    /// # Errors
    /// `UNAVAILABLE`: soon, as it looks. `FAILED_PRECONDITION`: not without a person.
    pub(super) fn check(self, held: HolderState) -> Result<(), Status> {
        let ended = held.silent && held.binds;
        match self {
            Self::First => Ok(()),
            _ if ended => Ok(()),
            Self::AfterBoot if !held.beside && held.silent => Ok(()),
            Self::AfterBoot if !held.beside => Err(Status::unavailable(
                "this node has just booted: it gets a lease when the lease from before the boot has expired",
            )),
            Self::AfterBoot | Self::OtherMachine => Err(Status::failed_precondition(
                "another machine holds the lease of this node, or did a moment ago. If this \
                 machine has a copy of its disk: empty the data directory here except `pools/`, \
                 and join as a new node. If this machine is to be the node (it replaces the other, \
                 or has new NICs): make sure that the other is off, then run `clusterctl node \
                 fence NODE --yes-it-is-off`",
            )),
        }
    }
}

/// When other machines than the holder claimed to be a node, for the first and for the last time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Claims(Option<(u64, u64)>);

/// Claims are spoken of for so long.
const CLAIMS_COUNT_MS: u64 = 60_000;

impl Claims {
    pub(super) fn add(&mut self, now_ms: u64) {
        let since_ms = self.for_ms(now_ms).map_or(now_ms, |for_ms| now_ms - for_ms);
        self.0 = Some((since_ms, now_ms));
    }

    /// Since the first of them, as long as they count.
    pub(super) fn for_ms(self, now_ms: u64) -> Option<u64> {
        let (first_ms, last_ms) = self.0?;
        (now_ms.saturating_sub(last_ms) < CLAIMS_COUNT_MS).then(|| now_ms.saturating_sub(first_ms))
    }
}

impl Leader {
    /// Has a machine hold a node's lease, if it does or may by now.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION`: another machine holds it. `UNAVAILABLE`: not known now.
    pub(super) async fn admit(
        &self,
        node: &Node,
        from: NodeId,
        caller: &LeaseHolder,
    ) -> Result<(), Status> {
        loop {
            let changes = self.changes(from);
            let confirmed = confirm(node).await?;
            let epoch = self.epoch().filter(|epoch| epoch.term == confirmed.term);
            let epoch = epoch.ok_or_else(only_just)?;
            let key = keys::lease_holder(from);
            let at = Consistency::Since(confirmed);
            let present = node.store.record_if_readable::<LeaseHolder>(&key, at).await?;
            let revision = present.as_ref().map_or(Revision(0), |present| present.revision);
            let holder = present.map(|present| present.value);
            if matches!(&holder, Some(Some(holder)) if holder.is(caller)) {
                return self.holds(from, epoch, caller, changes);
            }
            let free = match &holder {
                None => LeaseRequest::First,
                Some(Some(holder)) if caller.is_reboot_of(holder) => LeaseRequest::AfterBoot,
                // An unreadable record counts as another machine's.
                Some(_) => LeaseRequest::OtherMachine,
            };
            let claim = self.begin_change(from, epoch, free, changes)?;
            let txn = txn_of(epoch).if_revision(key.clone(), revision).put(key, json(caller));
            // Named, so that asking again tells the outcome instead of doing it twice.
            let txn = txn.named(format!("holder-{}-{}", node.id, uuid::Uuid::new_v4()), 1);
            let cluster = node.cluster().clone();
            let told = move || tracing::info!(node = %from, "HA: the node's lease now belongs to a new boot");
            let outcome = carry_out(claim, told, move || {
                let (cluster, txn) = (cluster.clone(), txn.clone());
                async move { cluster.txn(txn).await }
            });
            if outcome.await != Ok(Fenced::Committed) {
                return Err(Status::unavailable(
                    "the holder of this node's lease is unknown; try again",
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const RUNS: HolderState = HolderState { silent: false, binds: true, beside: false };

    fn refusal(free: LeaseRequest, held: HolderState) -> Option<Code> {
        free.check(held).err().map(|refusal| refusal.code())
    }

    #[test]
    fn a_machine_that_has_booted_waits_until_the_lease_from_before_is_over() {
        // It may be a copy with the same addresses, and the other one cut off a moment ago.
        assert_eq!(refusal(LeaseRequest::AfterBoot, RUNS), Some(Code::Unavailable));
        assert_eq!(refusal(LeaseRequest::AfterBoot, HolderState { silent: true, ..RUNS }), None);
    }

    #[test]
    fn machines_that_boot_while_ha_is_disarmed_have_a_lease_again() {
        let silent = HolderState { silent: true, binds: false, ..RUNS };
        assert_eq!(refusal(LeaseRequest::AfterBoot, silent), None);
        let copied = HolderState { beside: true, ..silent };
        assert_eq!(refusal(LeaseRequest::AfterBoot, copied), Some(Code::FailedPrecondition));
        // Its silence proves nothing, and it is another one.
        assert_eq!(refusal(LeaseRequest::OtherMachine, silent), Some(Code::FailedPrecondition));
    }

    #[test]
    fn claims_count_from_the_first_as_long_as_they_go_on() {
        let mut claims = Claims::default();
        assert_eq!(claims.for_ms(5), None);
        (1_000..=90_000).step_by(1_000).for_each(|now_ms| claims.add(now_ms));
        assert_eq!(claims.for_ms(90_500), Some(89_500));
        assert_eq!(claims.for_ms(150_000), None);
        claims.add(150_000);
        assert_eq!(claims.for_ms(150_001), Some(1));
    }
}
