//! Gathers the disks of all nodes, and marks those that are not one node's alone.

use std::time::Duration;

use cluster::{Consistency, Member};
use futures::future::join_all;
use proto::documents::MappingsDocument;
use proto::v1::node_disks_client::NodeDisksClient;
use proto::v1::{ListNodeDisksRequest, NodeDisk, NodeDiskList};
use proto::{NodeId, Reason, keys};

use super::NodeDisks;
use crate::access::Caller;
use crate::failure::Failure;
use crate::health::smart::copy_status;
use crate::host::disks;

const LIMIT: Duration = Duration::from_secs(15);
/// For a node whose disks are only compared with those that were asked for.
const COMPARISON_LIMIT: Duration = Duration::from_secs(2);

/// The disks of the nodes that answered, and the failures of the others.
type Gathered = (Vec<NodeDisk>, Vec<(Member, Failure)>);

impl NodeDisks {
    /// The disks of `node`, or of all nodes if it is empty.
    pub async fn list(&self, caller: &Caller, node: &str) -> Result<NodeDiskList, Failure> {
        if caller.is_forwarded() {
            return Ok(NodeDiskList { disks: self.own().await?, warnings: Vec::new() });
        }
        if node.is_empty() {
            let (disks, failed) = self.gather(caller, None).await;
            let warnings = failed.iter().map(|(_, failure)| failure.to_string()).collect();
            return Ok(NodeDiskList { disks, warnings });
        }
        let id = self.peers.find(node).ok_or_else(|| Failure::node_not_found(node))?;
        let (mut disks, failed) = self.gather(caller, Some(id)).await;
        if let Some((_, failure)) = failed.into_iter().find(|(member, _)| member.node_id == id) {
            return Err(failure);
        }
        let name = self.peers.name_of(id);
        disks.retain(|disk| disk.node == name);
        Ok(NodeDiskList { disks, warnings: Vec::new() })
    }

    /// Waits only briefly for other nodes than `wanted`, if that is given.
    pub(super) async fn gather(&self, caller: &Caller, wanted: Option<NodeId>) -> Gathered {
        let mut members = self.store.cluster().members();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let mut calls = Vec::new();
        for member in &members {
            let is_wanted = wanted.is_none_or(|id| id == member.node_id);
            let limit = if is_wanted { LIMIT } else { COMPARISON_LIMIT };
            calls.push(tokio::time::timeout(limit, self.ask(caller, member.node_id)));
        }
        let answers = join_all(calls).await;
        let (mut disks, mut failed) = (Vec::new(), Vec::new());
        for (member, answer) in members.into_iter().zip(answers) {
            match answer.unwrap_or_else(|_| Err(late(&member.name))) {
                Ok(listed) => disks.extend(listed),
                Err(failure) => failed.push((member, failure)),
            }
        }
        mark_duplicates(&mut disks);
        (disks, failed)
    }

    async fn ask(&self, caller: &Caller, node: NodeId) -> Result<Vec<NodeDisk>, Failure> {
        if node == self.node_id {
            return self.own().await;
        }
        let request = caller.request(ListNodeDisksRequest::default())?;
        let mut client = NodeDisksClient::new(self.peers.channel(node)?);
        match client.list(request).await {
            Ok(answer) => Ok(answer.into_inner().disks),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                let name = self.peers.name_of(node);
                let cause = format!("node {name} runs a release that cannot list its disks");
                Err(Failure::new(Reason::WrongState, cause).with_remedy("upgrade it"))
            }
            Err(status) => Err(self.peers.unreachable(node, &status).into()),
        }
    }

    /// This node's disks as they are now.
    pub(super) async fn own(&self) -> Result<Vec<NodeDisk>, Failure> {
        let name = self.peers.own_name();
        if !self.config.scans_disks() {
            let cause = format!("node {name} does not scan its disks");
            return Err(Failure::new(Reason::WrongState, cause)
                .with_remedy("set `scan_disks = true` in its node-agent.toml"));
        }
        let mut listed = disks::list().await.map_err(|error| {
            let cause = format!("node {name} cannot list its disks: {error}");
            Failure::new(Reason::FailedPrecondition, cause)
        })?;
        copy_status(&self.monitored.borrow(), &mut listed);
        let read =
            self.store.entries::<MappingsDocument>(keys::MAPPINGS_DOCUMENT, Consistency::Stale);
        let mappings = read.await?.value.mappings;
        for disk in &mut listed {
            disk.node.clone_from(&name);
            // While its VM is stopped, a passed-through disk looks like one of the node's.
            for (mapping, spec) in &mappings {
                let here = spec.nodes.iter().filter(|(node, _)| node.as_str() == name);
                let mut addresses = here.flat_map(|(_, addresses)| addresses);
                if addresses.any(|address| disks::is_behind(disk, address)) {
                    disk.obstacle = format!("mapping `{mapping}` passes it through to VMs");
                }
            }
        }
        Ok(listed)
    }
}

fn late(node: &str) -> Failure {
    Failure::new(Reason::NodeUnreachable, format!("node {node} did not list its disks in time"))
        .with_remedy("see `clusterctl node list`")
}

/// A LUN behind a SAS switch or a hypervisor looks local. Only its identity shows that it is shared.
pub(super) fn mark_duplicates(disks: &mut [NodeDisk]) {
    let equal = |a: &str, b: &str| !a.is_empty() && a == b;
    let is_twin = |a: &NodeDisk, b: &NodeDisk| match a.node == b.node {
        true => a.name != b.name && equal(&a.id, &b.id),
        false => equal(&a.serial, &b.serial) || equal(&a.wwn, &b.wwn),
    };
    let all = disks.to_vec();
    for disk in disks.iter_mut().filter(|disk| disk.obstacle.is_empty()) {
        if let Some(twin) = all.iter().find(|other| is_twin(disk, other)) {
            disk.obstacle = format!(
                "it may be a shared LUN: {} of node {} has the same serial number or WWN",
                twin.name, twin.node
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_appears_twice_may_be_shared() {
        let rows = [
            // Two paths of one node.
            ("n1", "sda", "A", "A", "", true),
            ("n1", "sdb", "A", "A", "", true),
            // One WWN on two nodes.
            ("n1", "sdc", "C", "C", "0x5", true),
            ("n2", "sda", "0x5", "", "0x5", true),
            // Two namespaces of one drive.
            ("n1", "nvme0n1", "eui.1", "S", "eui.1", false),
            ("n1", "nvme0n2", "eui.2", "S", "eui.2", false),
            ("n1", "vda", "", "", "", false),
            ("n2", "vda", "", "", "", false),
        ];
        let mut disks = rows.map(|(node, name, id, serial, wwn, _)| NodeDisk {
            node: node.into(),
            name: name.into(),
            id: id.into(),
            serial: serial.into(),
            wwn: wwn.into(),
            ..NodeDisk::default()
        });
        mark_duplicates(&mut disks);
        assert_eq!(disks.map(|disk| !disk.obstacle.is_empty()), rows.map(|row| row.5));
    }
}
