//! The mock's `Volumes` service: a replicated pool `data` with one disk that is resynchronizing.

use proto::v1;
use tonic::{Request, Response};

use super::{Agent, Answer, reference};

pub(super) fn disk() -> v1::ReplicatedDisk {
    let current = v1::DiskCopyStatus {
        node: "node1".to_owned(),
        standing: "current".to_owned(),
        state: "up-to-date".to_owned(),
        primary: true,
        ..v1::DiskCopyStatus::default()
    };
    let stale = v1::DiskCopyStatus {
        node: "node2".to_owned(),
        standing: "stale".to_owned(),
        state: "syncing".to_owned(),
        progress_percent: Some(42),
        out_of_sync_bytes: 3 << 20,
        problem: "the disk is nearly full".to_owned(),
        ..v1::DiskCopyStatus::default()
    };
    v1::ReplicatedDisk {
        image: "data/web.raw".to_owned(),
        vm: "web".to_owned(),
        state: "syncing".to_owned(),
        copies: vec![current, stale],
        risk: "if node1 fails, the VM waits".to_owned(),
        ..v1::ReplicatedDisk::default()
    }
}

impl Agent {
    fn task_for(&self, request: &impl serde::Serialize) -> Answer<v1::TaskRef> {
        *self.0.volume_request.lock().unwrap() = serde_json::to_value(request).unwrap();
        reference("1-1")
    }
}

#[tonic::async_trait]
impl v1::volumes_server::Volumes for Agent {
    async fn show_pool(&self, request: Request<v1::ShowPoolRequest>) -> Answer<v1::PoolStatus> {
        let node = v1::PoolNode {
            node: "node3".to_owned(),
            unavailable: "install drbd-utils".to_owned(),
            ..v1::PoolNode::default()
        };
        Ok(Response::new(v1::PoolStatus {
            name: request.into_inner().name,
            kind: "replicated".to_owned(),
            nodes: vec![node],
            disks: vec![disk()],
            ..v1::PoolStatus::default()
        }))
    }
    async fn list_replicated(
        &self,
        _: Request<v1::ListReplicatedRequest>,
    ) -> Answer<v1::ListReplicatedResponse> {
        Ok(Response::new(v1::ListReplicatedResponse { disks: vec![disk()] }))
    }
    async fn move_disk(&self, request: Request<v1::MoveDiskRequest>) -> Answer<v1::TaskRef> {
        self.task_for(request.get_ref())
    }
    async fn resize_disk(&self, request: Request<v1::ResizeDiskRequest>) -> Answer<v1::TaskRef> {
        self.task_for(request.get_ref())
    }
    async fn move_copy(&self, request: Request<v1::MoveCopyRequest>) -> Answer<v1::TaskRef> {
        self.task_for(request.get_ref())
    }
    async fn convert_pool(&self, request: Request<v1::ConvertPoolRequest>) -> Answer<v1::TaskRef> {
        self.task_for(request.get_ref())
    }
    async fn verify_copies(
        &self,
        request: Request<v1::VerifyCopiesRequest>,
    ) -> Answer<v1::TaskRef> {
        self.task_for(request.get_ref())
    }
    async fn use_stale_copy(
        &self,
        request: Request<v1::UseStaleCopyRequest>,
    ) -> Answer<v1::UseStaleCopyResponse> {
        let loss = "the writes of the last 3 min are lost".to_owned();
        let done = request.get_ref().accept_data_loss;
        Ok(Response::new(v1::UseStaleCopyResponse { loss, done }))
    }
}
